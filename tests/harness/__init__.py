"""What tests of many folders share to start real nodes, to make faults, and to record what clients see."""
