apiVersion: batch/v1
kind: CronJob
metadata:
  name: cqueue-backup
spec:
  jobTemplate:
    spec:
      template:
        spec:
          containers:
            - name: backup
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
                # The job does not get the key of the nodes.
                items:
                  - key: ca.crt
                    path: ca.crt
