"""Writes seeded random weights for the model in a directory: weights.py MODEL_DIR.

With vLLM's dummy weights all prompts get the same answer, so a wrong KV cache would go unnoticed. These weights are large enough
for attention to decide the next token."""

import os
import sys

import torch
from safetensors.torch import save_file
from transformers import AutoConfig, AutoModelForCausalLM

directory = sys.argv[1]
torch.manual_seed(1)
model = AutoModelForCausalLM.from_config(AutoConfig.from_pretrained(directory))
for name, weight in model.named_parameters():
    if "norm" not in name:
        torch.nn.init.normal_(weight, std=0.8 if "o_proj" in name else 0.25)
    elif "self_attn" in name:
        torch.nn.init.constant_(weight, 2)  # sharp attention: single tokens far back matter
# A run that is interrupted must not leave half a file under the name that run.sh looks for.
partial = os.path.join(directory, "weights.partial")
save_file({name: weight.data for name, weight in model.named_parameters()}, partial)
os.replace(partial, os.path.join(directory, "model.safetensors"))
