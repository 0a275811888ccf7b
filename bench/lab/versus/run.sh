#!/bin/bash
# run.sh TOOLS NAME [ARGUMENT...] installs what a comparison needs into TOOLS, and runs it.
# make versus calls it in the repository's root, after building bin/kvca.
set -euo pipefail
tools=${1:?want the directory of the tools} name=${2:?want the name of a comparison}
shift 2
here=bench/lab/versus results=bench/lab/results
export PYTHONPATH=$PWD/bench/lab # for the package harness

list() {
  cat <<'END'
Comparisons on real engines (ARGS=--help shows how to run less):
  make versus RUN=leads      README's table, on real vLLM with DeepSeek V3's timing; three hours.
  make versus RUN=readme     Five tuned routers, with Llama 2's timing; eight hours.
  make versus RUN=gpu        README's rows on real vLLM engines that share one NVIDIA GPU.
  make versus RUN=gpu-pack   Pack RUN=gpu into bin/gpu-pack, in pieces of PIECE_MB=45 megabytes.
  make versus RUN=vllm       Four routers with their defaults, on vLLM with a GPU's timing; four hours.
  make versus RUN=dynamo     Dynamo's real router on Dynamo's mock engines; 40 minutes.

Checks on real engines:
  make versus RUN=bench      kvca bench against nginx, on vLLM with a GPU's timing; 35 minutes.
  make versus RUN=plan       The fleet that kvca plan recommends for a hybrid model; eight minutes.
  make versus RUN=replay     The simulator and aiperf on a recording of real llama.cpp.
  make versus RUN=tenants    Chats beside batches under --max-active auto; two hours.
  make versus RUN=admission  Non-streaming batches on vLLM, SGLang and llama.cpp; 20 minutes.
  make versus RUN=pace       The chats' time per token beside batches; 35 minutes.
  make versus RUN=ollama     Two models on one server, and servers with different contexts; five minutes.
  make versus RUN=llama      Four slots with a context each, and with a shared one; five minutes.
END
}

install_tools() { bash "$here/install.sh" "$tools" "$@"; }

# isolated SCRIPT ARGUMENT... runs a script in a new network namespace that has only loopback.
isolated() {
  unshare --map-root-user --net sh -c 'ip link set lo up && exec python3 -B "$@"' sh "$here/$1" "${@:2}"
}

# compare SCRIPT ARGUMENT... is isolated for a script that takes --tools.
compare() { isolated "$1" --tools "$tools" "${@:2}"; }

# vLLM 0.36 needs its own Python.
use_gpu_tools() {
  install_tools gpu
  PATH=$tools/gpu-python/bin:$PATH
  tools=$tools/gpu
}

case $name in
  leads)
    use_gpu_tools
    compare versus_readme.py --table leads --out "$results/versus-leads.jsonl" "$@"
    ;;
  readme)
    use_gpu_tools
    compare versus_readme.py "$@"
    ;;
  gpu)
    use_gpu_tools
    unshare --map-root-user --net python3 -B "$here/versus_gpu.py" --tools "$tools" "$@"
    ;;
  gpu-pack)
    install_tools gpu
    bash "$here/gpu_pack.sh" "$tools" bin/kvca bin/gpu-pack "${PIECE_MB:-45}"
    ;;
  vllm | tenants)
    install_tools vllm smg vllm-router llm-d envoy
    compare "versus_$name.py" "$@"
    ;;
  replay)
    install_tools llama model
    isolated replay.py "$tools" bin/kvca
    ;;
  dynamo)
    install_tools dynamo
    compare versus_dynamo.py "$@"
    ;;
  bench)
    install_tools vllm nginx
    compare versus_bench.py "$@"
    ;;
  plan)
    install_tools vllm
    compare versus_plan.py "$@"
    ;;
  admission)
    install_tools vllm embedder llama model sglang
    compare versus_admission.py "$@"
    ;;
  pace)
    install_tools vllm
    compare versus_admission.py --out "$results/versus-pace.jsonl" --nodes 1 3 \
      --setups classification goal reasoning classification-4 experts agents tool-calls "$@"
    ;;
  ollama)
    install_tools ollama small-models
    compare ollama_contexts.py "$@"
    compare ollama_slots.py "$@"
    ;;
  llama)
    install_tools llama small-models
    compare llama_slots.py "$@"
    ;;
  list) list ;;
  *) list && echo "RUN=$name: want one of these" >&2 && exit 2 ;;
esac
