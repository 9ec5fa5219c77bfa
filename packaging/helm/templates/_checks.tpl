{{/* The bash commands that keep a rolling update from stopping a pod while another is not in sync. */}}

{{- define "ottla.readinessProbe" -}}
{{ include "ottla.inSyncFunctions" . }}
# A rolling update stops the next pod as soon as this one becomes ready, whatever the state of the pods below it. So
# this pod becomes ready only when those are in sync too. Once ready, it depends on its own state alone.
failures=$(cat "$FAILURES_FILE" 2>/dev/null)
failures=${failures:-$FAILURE_THRESHOLD}
# Counted in advance, because a probe that times out is killed.
echo $((failures + 1)) >"$FAILURES_FILE"
is_in_sync 127.0.0.1 || { echo "$POD is not in sync"; exit 1; }
if ((failures >= FAILURE_THRESHOLD)); then
  # Clients get time to find this node. Unlike minReadySeconds, this pause comes before the last check.
  are_in_sync "$DOMAIN" "${POD##*-}" && sleep 5 && are_in_sync "$DOMAIN" $((${POD##*-} + 1)) || exit 1
fi
echo 0 >"$FAILURES_FILE" || true
{{- end }}

{{- define "ottla.upgradeCheck" -}}
{{ include "ottla.inSyncFunctions" . }}
# A rolling update starts by stopping the highest pod, whatever the state of the others. This script runs before the
# update, and waits until the others are in sync. Each argument is DOMAIN:REPLICAS for one StatefulSet.

# `helm template` cannot look up the installed voters, so tools that are built on it depend on this check.
installed=$(sed -n 's/^controller\.quorum\.voters=//p' /mnt/shared/config/server.properties 2>/dev/null)
if [[ -n $VOTERS && -n $installed && $installed != "$VOTERS" ]]; then
  echo "error: this upgrade would change the static voters from $installed to $VOTERS; restore the previous values"
  exit 1
fi

can_stop_highest_pods() {
  for set; do
    domain=${set%:*} highest=$((${set#*:} - 1))
    # A pod without an address is not running, as before scaling up. Its readiness probe will guard the next step.
    error=$(nc -z -w 2 "${domain%%.*}-$highest.$domain" 9404 2>&1)
    [[ $error == *"Name or service not known"* ]] || are_in_sync "$domain" "$highest" || return 1
  done
}

# Longer than the pause between two pods of a rolling update, so that an update in progress is noticed.
stable_seconds=15 stable_since=$SECONDS
while ((SECONDS - stable_since < stable_seconds)); do
  if ! problem=$(can_stop_highest_pods "$@"); then
    if ((SECONDS >= TIMEOUT_SECONDS)); then
      echo "error: $problem, so it is not safe to restart another pod. Nothing was changed. Repair that pod, or"
      echo "upgrade with --set updateStrategy=OnDelete and delete it first."
      exit 1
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

# Succeeds if the first $2 pods of the StatefulSet with the domain $1 are in sync. Otherwise prints one that is not.
are_in_sync() {
  for ((ordinal = 0; ordinal < $2; ordinal++)); do
    is_in_sync "${1%%.*}-$ordinal.$1" || { echo "${1%%.*}-$ordinal is down, unreachable or not in sync"; return 1; }
  done
}
{{- end }}
