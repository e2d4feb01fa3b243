"""The replicated log: Raft on PySyncObj, with durable storage, membership changes and secure connections.

DESIGN.md explains it; `node.Consensus` is what the replica uses. Only this package and the simulator import PySyncObj.

A member of the cluster is one object. Its class is divided into seven classes, each of which inherits from the class
above it:

    class            file                  adds
    Raft             pysyncobj_base.py     PySyncObj's state under the names of the Raft paper: term, role, indexes
    Elections        elections.py          votes, pre-votes, and the recovery of a node that has lost its data
    Histories        forced_bootstrap.py   refusing or joining a leader whose log split off in a forced bootstrap
    LogReplication   log_replication.py    AppendEntries, acknowledgements, the commit index, and snapshot transfer
    SignsOfLife      signs_of_life.py      keeping a leader while links or disks are slow
    Membership       membership.py         the members in effect, the ids of their data, and the feature level
    Consensus        node.py               the constructor, proposals, applying entries, and the steps of an iteration

The classes inherit from each other because PySyncObj calls their methods on itself: most of them
override methods of PySyncObj. So all classes share their attributes. A class may use the attributes that the classes
above it declare, and may also set them: many are initialised in `Consensus.__init__` and `Membership._begin_with`, or
by PySyncObj. A class changes the behaviour of a class above it by overriding a method, such as `_become_leader`, and
calling `super()`. Three calls go down the table: `Histories` calls `LogReplication._answer_append_entries` and
`Membership._forget_acknowledged`, and `LogReplication` calls `Consensus._apply_committed`.

`Consensus` owns four parts, which override nothing of PySyncObj and have state of their own:

    attribute    class           file                job
    changes      MemberChanges   member_changes.py   changes of members, leadership transfer, forced bootstrap
    origins      Origins         origins.py          keeping nodes apart whose data has different origins
    outages      Outages         outages.py          logging the times in which the cluster could not serve
    compaction   LogCompaction   compaction.py       taking snapshots, and dropping the entries that they cover

`Consensus` passes events to a part by calling methods such as `on_elected`. A part uses only the public names of other
objects: `MemberChanges` and `Origins` act on Raft through those of `Membership`, such as `append_configuration`.

messages.py declares all messages between nodes.
A message from another node reaches `Consensus._receive`, which finds its handler in the table `_checks`. PySyncObj
processes the message afterwards if the handler returns True, or if there is no handler. Handlers change memory and
queue messages. `Consensus.flush` then passes the changes to the journal's thread, and `HoldingTransport` keeps each
message until what it promises is on disk. Only the handler that receives a snapshot writes to disk itself.
"""
