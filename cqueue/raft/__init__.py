"""The replicated log: Raft on PySyncObj, with durable storage, membership changes and secure connections.

DESIGN.md explains it; `node.Consensus` is what the replica uses. Only this package and the simulator import PySyncObj.

A member of the cluster is one object. Its class is divided into five classes on top of `Raft`, each of which inherits
from the class above it:

    class            file                  adds
    Raft             pysyncobj_base.py     PySyncObj's state under the names of the Raft paper: term, role, indexes
    Elections        elections.py          votes, pre-votes, and the recovery of a node that has lost its data
    Histories        forced_bootstrap.py   keeps a cluster that was forced to continue apart from its old members
    LogReplication   log_replication.py    AppendEntries, acknowledgements, the commit index, and snapshots
    Membership       membership.py         adding and removing members, feature levels, and handing over the leadership
    Consensus        node.py               the constructor, proposals, applying entries, and the steps of an iteration

The classes inherit from each other because PySyncObj calls their methods on itself: each class overrides the methods
of PySyncObj that concern its part. So all classes share their attributes. A class declares and describes the attributes
that it introduces, and may use those of the classes above it. A class changes the behaviour of a class above it by
overriding a method, such as `_become_leader`, and calling `super()`.

A message from another node reaches `Consensus._receive`, which finds its handler in the table `_checks`. A handler
returns True if PySyncObj should process the message afterwards. Handlers only change memory and queue messages.
`Consensus.flush` then writes the changes to disk, and sends the messages that depend on them.
"""
