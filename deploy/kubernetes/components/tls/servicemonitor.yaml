- op: add
  path: /spec/endpoints/0/scheme
  value: https
- op: add
  path: /spec/endpoints/0/tlsConfig
  value:
    # Prometheus calls each pod by its address, which the certificate does not name.
    serverName: cqueue
    ca:
      secret:
        name: cqueue-tls
        key: ca.crt
