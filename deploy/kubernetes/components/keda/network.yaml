# KEDA reads the counts of queues from its own namespace, not from that of the workers.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: cqueue-keda
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: cqueue
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: keda
      ports:
        - port: http
