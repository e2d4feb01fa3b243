"""Uses cqueue with the libraries of other projects, which `make frameworks` installs."""
