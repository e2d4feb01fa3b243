"""The processes of a worker: their start, their signals, their replacement and their exit."""
