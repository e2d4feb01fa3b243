#!/bin/sh
# Replaces the outdated pods of the StatefulSet `cqueue` one at a time, and never stops a pod while another one is down.
# Run it after each `kubectl apply`. It ends when all pods are up to date and ready, and is safe to interrupt.
#
# Usage: rollout.sh [NAMESPACE [SECONDS]]    # by default the namespace cqueue, and at most 1800 seconds
set -eu
namespace=${1:-cqueue}
until=$(($(date +%s) + ${2:-1800}))

# The names of the cluster's pods whose line matches an awk condition. A line has: name, revision, ready, deletion time.
pods_where() { echo "$pods" | awk -v revision="$revision" "/^cqueue-[0-9]+ / && ($1) { print \$1 }"; }
count() { echo $#; }

said=
while :; do
  set=$(kubectl -n "$namespace" get statefulset cqueue -o \
    jsonpath='{.spec.replicas} {.metadata.generation} {.status.observedGeneration} {.status.updateRevision}')
  read -r replicas generation observed revision <<END
$set
END
  pods=$(kubectl -n "$namespace" get pods -l app.kubernetes.io/name=cqueue --no-headers -o custom-columns='A:.metadata.name,B:.metadata.labels.controller-revision-hash,C:.status.conditions[?(@.type=="Ready")].status,D:.metadata.deletionTimestamp')
  ready=$(pods_where '$3 == "True" && $4 == "<none>"')
  down=$((replicas - $(count $ready)))

  if [ "$generation" != "$observed" ]; then
    next= state="waiting for Kubernetes to notice the change"
  elif [ "$down" -le 0 ]; then
    next=$(pods_where '$2 != revision' | tail -n 1)
    [ -n "$next" ] || { echo "all $replicas pods are up to date and ready"; exit 0; }
    state="replacing $next"
  else
    # An outdated pod that is the only one down may be replaced: the change may be what repairs it.
    next=$([ "$down" -gt 1 ] || pods_where '$2 != revision && $3 != "True" && $4 == "<none>"')
    state="waiting for $down of $replicas pods to become ready"
  fi
  [ "$state" = "$said" ] || echo "$state"
  said=$state

  # Unlike a deletion, an eviction is refused by the disruption budget if another pod has gone down in the meantime.
  if [ -n "$next" ]; then
    echo "{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$next\"}}" |
      kubectl create --raw "/api/v1/namespaces/$namespace/pods/$next/eviction" -f - >/dev/null || true
  fi
  if [ "$(date +%s)" -ge "$until" ]; then
    echo "rollout.sh: gave up while $state; see \`cqueue status\` and \`kubectl -n $namespace get pods\`" >&2
    exit 1
  fi
  sleep 2
done
