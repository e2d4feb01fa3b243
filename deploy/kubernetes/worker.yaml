# An example of workers. Put in your own image and module; see docs/production/workers.md#run-a-worker-as-a-service.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shop-worker
spec:
  replicas: 2
  # A worker is ready with its first process. If another process fails to start, the worker exits.
  minReadySeconds: 10
  strategy:
    rollingUpdate:
      maxUnavailable: 0
  selector:
    matchLabels:
      app.kubernetes.io/name: shop-worker
  template:
    metadata:
      labels:
        app.kubernetes.io/name: shop-worker
        # The network policy of the nodes admits pods with this label.
        cqueue.io/client: "true"
    spec:
      # --grace plus 10 seconds.
      terminationGracePeriodSeconds: 70
      # The pod's first process then collects the processes that a crashed worker process leaves behind.
      shareProcessNamespace: true
      automountServiceAccountToken: false
      enableServiceLinks: false
      # The namespace `cqueue` admits only pods that meet the Pod Security level `restricted`.
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: worker
          image: shop
          command: ["cqueue", "worker", "shop.tasks:app", "--grace", "60", "--heartbeat-file", "/run/worker/alive"]
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          env:
            - name: CQUEUE_NODE
              value: http://cqueue.cqueue.svc:3000
            # The commands of `cqueue` read this. With Django or Node.js, pass it to the option for the token.
            - name: CQUEUE_TOKEN
              valueFrom:
                secretKeyRef:
                  name: shop-worker
                  key: token
          startupProbe:
            exec:
              command: ["sh", "-c", "find /run/worker/alive -mmin -1 | grep -q ."]
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 60
          # The file appears when a node has accepted the worker, so a broken rollout stops at its first pods.
          readinessProbe:
            exec:
              command: ["test", "-e", "/run/worker/alive.ready"]
            periodSeconds: 5
            timeoutSeconds: 5
          livenessProbe:
            exec:
              command: ["sh", "-c", "find /run/worker/alive -mmin -1 | grep -q ."]
            periodSeconds: 20
            timeoutSeconds: 5
          volumeMounts:
            - name: run
              mountPath: /run/worker
      volumes:
        - name: run
          emptyDir:
            medium: Memory
