# lockstep train lora.yaml -n 2
model:
  name: torch
  torch: {file: net.py, args: {rank: 8}}
batch: {global: 4, microbatch: 2}
train: {epochs: 6, clip_norm: 1}
optimizer: adamw
rate: {peak: 0.002}
rate_shape: linear
eval: {split: validation}
