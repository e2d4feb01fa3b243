# Port 4000 is for nodes among themselves. Port 3000 is for pods with the label `cqueue.io/client: "true"`, in this
# namespace or in one that has the same label. Tokens decide what these pods may do.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: cqueue
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: cqueue
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: cqueue
      ports:
        - port: raft
    - from:
        - podSelector:
            matchLabels:
              cqueue.io/client: "true"
        - namespaceSelector:
            matchLabels:
              cqueue.io/client: "true"
          podSelector:
            matchLabels:
              cqueue.io/client: "true"
      ports:
        - port: http
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: cqueue
      ports:
        - port: raft
    # DNS may be served by the machine or the cloud, and not by a pod. OpenShift's servers listen on port 5353.
    - ports:
        - port: 5353
          protocol: UDP
        - port: 5353
          protocol: TCP
        - port: 53
          protocol: UDP
        - port: 53
          protocol: TCP
