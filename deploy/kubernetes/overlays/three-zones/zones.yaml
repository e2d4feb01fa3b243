# A zone that fails takes a minority with it: one node of three, or at most two of five.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: cqueue
spec:
  template:
    spec:
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          # With fewer zones, the third pod stays pending. Otherwise it would share a zone with another one.
          minDomains: 3
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: cqueue
