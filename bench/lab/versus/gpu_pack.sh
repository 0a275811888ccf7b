#!/bin/bash
# gpu_pack.sh TOOLS KVCA DIR MEGABYTES packs versus_gpu.py with all that it needs, for a machine without a network.
# TOOLS is the directory of install.sh. DIR gets pieces of at most MEGABYTES each, their checksums, and zstd.
# Run it in the repository's root.
set -euo pipefail
usage="want TOOLS KVCA DIR MEGABYTES"
tools=$(realpath "${1:?$usage}") kvca=${2:?$usage} out=${3:?$usage} megabytes=${4:?$usage}
if [[ ! $megabytes =~ ^[1-9][0-9]*$ ]]; then
  echo "the size of a piece is $megabytes: want a number of megabytes, such as 45" >&2
  exit 2
fi

stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
mkdir "$stage/kvca-gpu"
cp --parents bench/lab/{harness,versus,e2e}/*.py bench/lab/versus/{profiles.json,gpu_host_requirements.txt} \
  bench/sim/trace/testdata/agent_sessions.jsonl.gz deploy/envoy/envoy.yaml "$stage/kvca-gpu"
install -D "$kvca" "$stage/kvca-gpu/bin/kvca"
ln -s "$tools/gpu" "$stage/kvca-gpu/tools"
install /dev/stdin "$stage/kvca-gpu/run" <<'END'
#!/bin/bash
# Runs the comparison, and writes its results to this directory. --help shows the arguments.
cd "$(dirname "$0")" || exit
export PYTHONPATH=$PWD/bench/lab
exec unshare --map-root-user --net python3 -B bench/lab/versus/versus_gpu.py --tools tools --out versus-gpu.jsonl "$@"
END

mkdir -p "$out"
rm -f "$out"/kvca-gpu.tar.zst.*
tar --create --directory "$stage" --dereference --hard-dereference --exclude __pycache__ --exclude 'tools/vllm/bytecode' --exclude 'tools/vllm/cache' kvca-gpu |
  zstd --quiet -6 --long=27 --threads=0 | split --bytes "${megabytes}MB" --numeric-suffixes --suffix-length 3 - "$out/kvca-gpu.tar.zst."
install "$(command -v zstd)" "$out" # few images for GPUs have it
(cd "$out" && sha256sum zstd kvca-gpu.tar.zst.* >SHA256SUMS)
ls -l "$out"
echo "On the machine with the GPU: sha256sum --check SHA256SUMS && cat kvca-gpu.tar.zst.* | ./zstd -d | tar -x && kvca-gpu/run"
