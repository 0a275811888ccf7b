#!/usr/bin/env bash
# make kube: installs the control plane, builds the images' programs, and runs the lab's tests in new
# namespaces. Arguments go to the test program. EARLIER_TREE has the last release's source and program.
# Files and logs stay in bin/kube until the next run.
set -euo pipefail
umask 022 # the pods' user reads what is built here
cd "$(dirname "$0")/../../.."
go=${GO:-go}
tools=$PWD/.tools/kube
lab=$PWD/bin/kube

if [[ $EUID != 0 || $(uname) != Linux ]]; then
  echo "make kube needs root on Linux, for network namespaces" >&2
  exit 1
fi
if [[ ! -x $tools/bin/prometheus ]]; then
  if ! command -v micromamba >/dev/null; then
    echo "make kube needs micromamba, to install Kubernetes, Helm and Prometheus from conda-forge" >&2
    exit 1
  fi
  micromamba create --yes --quiet --prefix "$tools" --channel conda-forge \
    etcd kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm=4 prometheus
fi

rm -rf "$lab"
mkdir -p "$lab/images"
cp -R "$EARLIER_TREE/deploy/helm/kvca" "$lab/chart-earlier"
cp "$EARLIER_TREE/kvca" "$lab/images/kvca-earlier"
ln -s "$PWD"/{deploy,docs} "$lab"
cp bin/kvca "$lab/images"
CGO_ENABLED=0 "$go" -C deploy/check build -trimpath -o "$lab/images/engine" ./lab/engine
"$go" -C deploy/check test -c -o "$lab/lab.test" ./lab

KUBE_LAB=$lab PATH=$lab/images:$tools/bin:$PATH exec unshare --net --pid --mount-proc --kill-child \
  "$lab/lab.test" -test.v -test.parallel 3 -test.timeout 40m "$@"
