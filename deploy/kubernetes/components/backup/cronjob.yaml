apiVersion: batch/v1
kind: CronJob
metadata:
  name: cqueue-backup
spec:
  schedule: "17 3 * * *"
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      # A job that hangs would hold back all later ones.
      activeDeadlineSeconds: 3600
      template:
        metadata:
          labels:
            # Not the name of the nodes, by which the services and the disruption budget select their pods.
            app.kubernetes.io/name: cqueue-backup
            cqueue.io/client: "true"
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: backup
              image: cqueue
              workingDir: /backups
              # The first command that fails ends the job. So old backups are deleted only after a new one has passed
              # the check. The lock is for jobs that are started by hand, which `concurrencyPolicy` does not cover.
              command: ["flock", "lock", "sh", "-euc"]
              args:
                - |
                  [ "$BACKUPS_KEPT" -ge 1 ] || { echo "BACKUPS_KEPT must be at least 1" >&2; exit 2; }
                  rm -rf unchecked
                  mkdir unchecked
                  cqueue backup unchecked/backup --token-file /etc/cqueue/token
                  cqueue inspect unchecked/backup $(ls ????-??-??T??????Z.cqueue 2>/dev/null | sed 's/^/--after=/')
                  new="$(date -u +%Y-%m-%dT%H%M%SZ).cqueue"
                  mv unchecked/backup "$new"
                  sync .
                  # Count from the new backup, so that files which a wrong clock has dated ahead cannot displace it.
                  ls -r ????-??-??T??????Z.cqueue | sed -n "/$new/,\$p" | sed "1,${BACKUPS_KEPT}d" | xargs -r rm -v
              env:
                - name: CQUEUE_NODE
                  value: http://cqueue:3000
                - name: BACKUPS_KEPT
                  value: "7"
              resources:
                requests:
                  cpu: 100m
                  memory: 2Gi
                limits:
                  # As much as a node has, because the check loads all jobs.
                  memory: 2Gi
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
              volumeMounts:
                - name: backups
                  mountPath: /backups
                - name: token
                  mountPath: /etc/cqueue
                  readOnly: true
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: cqueue-backups
            - name: token
              secret:
                secretName: cqueue-backup
                defaultMode: 0440
