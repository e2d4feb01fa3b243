apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: cqueue
spec:
  template:
    spec:
      containers:
        - name: cqueue
          env:
            - name: CQUEUE_TLS_CERT
              value: /etc/cqueue-tls/tls.crt
            - name: CQUEUE_TLS_KEY
              value: /etc/cqueue-tls/tls.key
          # The kubelet does not verify the certificate, so the certificate need not name the address of the pod.
          startupProbe:
            httpGet:
              scheme: HTTPS
          livenessProbe:
            httpGet:
              scheme: HTTPS
          readinessProbe:
            httpGet:
              scheme: HTTPS
          volumeMounts:
            - name: tls
              mountPath: /etc/cqueue-tls
              readOnly: true
      volumes:
        - name: tls
          secret:
            secretName: cqueue-tls
            defaultMode: 0440
