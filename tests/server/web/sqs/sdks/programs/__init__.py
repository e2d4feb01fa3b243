"""Programs that the tests start with the Python environment, or the Node.js modules, of the SDKs."""
