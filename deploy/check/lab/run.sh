#!/usr/bin/env bash
# make kube: installs the control plane, builds the images' programs, and runs the lab's tests in new
# namespaces. Arguments go to the test program. Files and logs stay in bin/kube until the next run.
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
if [[ ! -x $tools/bin/helm ]]; then
  if ! command -v micromamba >/dev/null; then
    echo "make kube needs micromamba, to install Kubernetes and Helm from conda-forge" >&2
    exit 1
  fi
  micromamba create --yes --quiet --prefix "$tools" --channel conda-forge \
    etcd kubernetes-server=1.34 kubernetes-client=1.34 kubernetes-helm=4
fi

rm -rf "$lab"
mkdir -p "$lab"/{images,chart-0.1.0}
trap 'rm -rf "$lab/source"' EXIT
git archive db6a8f5:.deploy/helm/kvca | tar -x -C "$lab/chart-0.1.0"
# The releases of main_test.go, each with its commit.
for release in 0.6.0=4e2830e 0.7.0=c8e19d6a; do
  version=${release%=*}
  mkdir "$lab/source"
  git archive "${release#*=}" | tar -x -C "$lab/source"
  mv "$lab/source/deploy/helm/kvca" "$lab/chart-$version"
  CGO_ENABLED=0 "$go" -C "$lab/source" build -trimpath -ldflags "-s -w -X main.version=$version" -o "$lab/images/kvca-$version" ./cmd/kvca
  rm -rf "$lab/source"
done
ln -s "$PWD"/{deploy,docs} "$lab"
cp bin/kvca "$lab/images"
CGO_ENABLED=0 "$go" -C deploy/check build -trimpath -o "$lab/images/engine" ./lab/engine
"$go" -C deploy/check test -c -o "$lab/lab.test" ./lab

KUBE_LAB=$lab PATH=$lab/images:$tools/bin:$PATH exec unshare --net --pid --mount-proc --kill-child \
  "$lab/lab.test" -test.v -test.parallel 3 -test.timeout 40m "$@"
