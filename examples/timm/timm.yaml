# lockstep train timm.yaml -n 2
model:
  name: torch
  torch: {file: net.py, workers: 2, args: {pretrained: true, img_size: 224}}
batch: {global: 64}
train: {epochs: 5}
optimizer: adamw
rate: {peak: 0.001, warmup_steps: 10}
rate_shape: cosine
