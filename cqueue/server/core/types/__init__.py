"""The data that enters and leaves the state machine, and the constants and rules by which it is applied."""
