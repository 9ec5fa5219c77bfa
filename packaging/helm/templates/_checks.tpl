{{/* The bash commands that keep a rolling update from stopping a pod while another is not in sync. */}}

{{- define "ottla.readinessProbe" -}}
{{ include "ottla.inSyncFunctions" . }}
# A rolling update stops the next pod as soon as this one becomes ready. It ignores the pods below this one, and
# learns late that one above has failed. So this pod becomes ready only when the others are in sync too. Once ready,
# it depends on its own state alone.
are_others_in_sync() {
  local own=${POD##*-} name=${POD%-*} replicas higher
  # Pod 0 is the last one to be updated.
  ((own > 0)) || return 0
  replicas=$(cat "/mnt/shared/config/${name##*-}-replicas" 2>/dev/null)
  for ((higher = own + 1; higher < replicas; higher++)); do
    # Kubernetes already knows that a pod without an address is not ready.
    has_no_address "$name-$higher.$DOMAIN" || is_pod_in_sync "$DOMAIN" "$higher" || return 1
  done
  are_in_sync "$DOMAIN" "$own"
}

failures=$(cat "$FAILURES_FILE" 2>/dev/null)
failures=${failures:-$FAILURE_THRESHOLD}
# Counted in advance, because a probe that times out is killed.
echo $((failures + 1)) >"$FAILURES_FILE"
is_in_sync 127.0.0.1 || { echo "$POD is not in sync"; exit 1; }
if ((failures >= FAILURE_THRESHOLD)); then
  # Clients get time to find this node. Unlike minReadySeconds, this pause comes before the last check.
  are_others_in_sync && sleep 5 && is_pod_in_sync "$DOMAIN" "${POD##*-}" && are_others_in_sync || exit 1
fi
echo 0 >"$FAILURES_FILE" || true
{{- end }}

{{- define "ottla.upgradeCheck" -}}
{{ include "ottla.inSyncFunctions" . }}
# A rolling update starts by stopping the highest pod, whatever the state of the others. This script runs before the
# update, and waits until the others are in sync. Each argument is DOMAIN:REPLICAS for one StatefulSet.

installed() { cat "/mnt/shared/config/$1" 2>/dev/null; }

# After a rejected upgrade, `--atomic` rolls back to the installed revision. That restarts nothing, and must not fail:
# Helm would leave the release in the state pending-rollback.
[[ $(installed revision) != "$REVISION" ]] || exit 0

reject() {
  echo "error: $*"
  echo "Nothing was changed."
  revision=$(installed revision) && echo "If the release stays pending-rollback, roll back to revision ${revision%-*}."
  exit 1
}

# Neither a rollback nor `helm template` looks up the installed objects, so they depend on these two checks.
voters=$(installed server.properties | sed -n 's/^controller\.quorum\.voters=//p')
if [[ -n $VOTERS && -n $voters && $voters != "$VOTERS" ]]; then
  reject "this would change the static voters from $voters to $VOTERS; restore the previous values."
fi
brokers=$(installed broker-replicas)
# A rollback runs the hook of an older revision, whose permission applied to the brokers of that time.
revision=$(installed revision)
[[ -z $revision ]] || ((${revision%-*} <= ${REVISION%-*})) || MAY_SCALE_DOWN=
if [[ -z $MAY_SCALE_DOWN ]] && ((brokers > BROKERS)); then
  reject "this would scale down from $brokers to $BROKERS brokers, which may hold replicas. Run 'ottla broker drain'" \
    "for each id from $BROKERS up, then upgrade with brokers.allowScaleDownTo=$BROKERS."
fi

can_stop_highest_pods() {
  for set; do
    domain=${set%:*} highest=$((${set#*:} - 1))
    # A pod without an address is not running, as before scaling up. Its readiness probe will guard the next step.
    has_no_address "${domain%%.*}-$highest.$domain" || are_in_sync "$domain" "$highest" || return 1
  done
}

# Longer than the pause between two pods of a rolling update, so that an update in progress is noticed.
stable_seconds=15 stable_since=$SECONDS
while true; do
  # Only a successful check ends the wait: on a busy host, time may pass without any check.
  if problem=$(can_stop_highest_pods "$@"); then
    ((SECONDS - stable_since < stable_seconds)) || break
  else
    if ((SECONDS >= TIMEOUT_SECONDS)); then
      reject "$problem, so it is not safe to restart another pod. Repair that pod, or upgrade with" \
        "--set updateStrategy=OnDelete and delete it first."
    fi
    [[ $problem == "$reported" ]] || echo "waiting: $problem"
    reported=$problem stable_since=$SECONDS
  fi
  sleep 1
done
{{- end }}

{{- define "ottla.inSyncFunctions" -}}
# Succeeds if the node at host $1 is ready and its replicas are in sync.
# BusyBox's wget has no working timeout, and its `timeout` would leave a zombie process in the node's container.
is_in_sync() {
  printf 'GET /readyz/in-sync HTTP/1.0\r\n\r\n' | nc -w 2 "$1" 9404 2>/dev/null | grep -q '^HTTP/1\.. 200 '
}

# Succeeds if pod $2 of the StatefulSet with the domain $1 is in sync. Otherwise prints its name.
is_pod_in_sync() {
  is_in_sync "${1%%.*}-$2.$1" || { echo "${1%%.*}-$2 is down, unreachable or not in sync"; return 1; }
}

# The same for the first $2 pods.
are_in_sync() {
  for ((ordinal = 0; ordinal < $2; ordinal++)); do
    is_pod_in_sync "$1" "$ordinal" || return 1
  done
}

has_no_address() {
  [[ $(nc -z -w 2 "$1" 9404 2>&1) == *"Name or service not known"* ]]
}
{{- end }}
