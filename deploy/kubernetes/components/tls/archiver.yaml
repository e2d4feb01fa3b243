apiVersion: apps/v1
kind: Deployment
metadata:
  name: cqueue-archiver
spec:
  template:
    spec:
      containers:
        - name: archiver
          env:
            - name: CQUEUE_NODE
              value: https://cqueue:3000
            - name: CQUEUE_CA
              value: /etc/cqueue-tls/ca.crt
          volumeMounts:
            - name: tls
              mountPath: /etc/cqueue-tls
              readOnly: true
      volumes:
        - name: tls
          secret:
            secretName: cqueue-tls
            # The archiver does not get the key of the nodes.
            items:
              - key: ca.crt
                path: ca.crt
