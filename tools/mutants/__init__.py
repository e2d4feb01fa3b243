"""Plants small bugs in a clone, and reports which of them the tests of the gate find. `make mutants` runs this."""
