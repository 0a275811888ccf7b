#!/bin/bash
# install.sh DIR installs what `make versus` runs, and leaves what DIR has already.
# It needs micromamba and Python 3.11. No other step uses the network.
set -euo pipefail
tools=$(realpath -m "${1:?want the folder to install into}")

conda_package() {
  if [[ ! -d $tools/$1 ]]; then
    micromamba create --quiet --yes --prefix "$tools/$1" --channel conda-forge "$2"
  fi
}

# python_packages FOLDER PROGRAM PACKAGE...: the routers' packages conflict, so each gets a folder.
python_packages() {
  if [[ ! -x $tools/$1/bin/$2 ]]; then
    python3 -m venv "$tools/$1"
    "$tools/$1/bin/pip" install --quiet "${@:3}"
  fi
}

conda_package llama 'llama.cpp=9222=cpu*'
conda_package ollama 'ollama=0.24.*=cpu*'
conda_package nginx nginx
python_packages smg smg smg==1.13.0
python_packages sglang-router sglang-router sglang-router==0.3.2
python_packages tools aiperf aiperf==0.13.0 gguf==0.19.0
if [[ ! -f $tools/model/model.gguf ]]; then
  "$tools/tools/bin/python" "$(dirname "$0")/model.py" "$tools/model"
fi
