# Machines are drained one node at a time. Three nodes keep their majority, and five still tolerate a failure meanwhile.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: cqueue
spec:
  maxUnavailable: 1
  # A node that waits for a lost majority does not keep its machine from being drained.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: cqueue
