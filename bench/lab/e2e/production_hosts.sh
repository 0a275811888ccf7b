#!/usr/bin/env bash
# Stands in for ssh, scp, sudo and systemctl in part V, by the name under which it is called. production_hosts.py makes the hosts:
# $LAB/ADDRESS/pid is a process in the namespaces of one, and $LAB/ADDRESS/home is its user's folder.
set -euo pipefail

# stop SERVICE waits for its end, as the unit's TimeoutStopSec=infinity does.
stop() {
  local pid
  pid=$(cat "/var/log/$1.pid" 2>/dev/null) || return 0
  kill -s "${2:-TERM}" "$pid"
  while kill -0 "$pid" 2>/dev/null; do sleep 0.02; done
  rm "/var/log/$1.pid"
}

start() {
  local command=("$LAB_NGINX" -e stderr -c /etc/nginx/nginx.conf)
  [[ $1 == nginx ]] || command=(setpriv --reuid kvca --regid kvca --clear-groups kvca serve --config /etc/kvca/kvca.yaml)
  "${command[@]}" </dev/null >>"/var/log/$1.log" 2>&1 &
  echo $! >"/var/log/$1.pid"
}

case ${0##*/}:$1 in
  ssh:*)
    [[ $1 != -t ]] || shift
    exec nsenter --target "$(cat "$LAB/$1/pid")" --net --mount env -C "$LAB/$1/home" sh -c "${*:2}"
    ;;
  scp:*)
    for word; do
      [[ $word != *:* ]] || word=$LAB/${word%%:*}/home/${word#*:}
      words+=("$word")
    done
    cp "${words[@]}"
    ;;
  sudo:*) exec "$@" ;;
  systemctl:enable) ;;
  systemctl:stop) stop "$2" ;;
  systemctl:reload) kill -HUP "$(cat "/var/log/$2.pid")" ;;
  systemctl:kill) stop "${!#}" KILL ;;
  systemctl:restart | systemctl:reload-or-restart)
    stop "$2"
    start "$2"
    ;;
  *)
    echo "no stand-in for: ${0##*/} $*" >&2
    exit 2
    ;;
esac
