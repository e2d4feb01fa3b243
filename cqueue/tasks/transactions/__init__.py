"""`context().transaction`: a step whose writes to the application's database take effect exactly once.

    step              the order of claim, function, record and commit, and what follows an error
    records           the table `cqueue_transactions`: the identity of a step, its claim, and the deletion of old rows
    databases         what a step needs of a library; `with_django` and `with_sqlalchemy` provide it
    upkeep            what a worker does beside its jobs: it runs the relay, and deletes old records

docs/workflows/transaction-steps.md is the guide, and docs/contributing/adr/0023-transaction-steps.md has the reasons.
"""
