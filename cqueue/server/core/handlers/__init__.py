"""Handlers of operations and queries. They decide first and mutate last; `core.state_machine` calls them."""
