# Detects small cyclones in coarse global fields, on a grid of 2 x 2 pixels. The files hold images [N, 2, 64, 144] (ERA5 sea-level
# pressure and vorticity) and boxes [N, rows, 5]. docs/benchmarks/training.md describes the data and the results.
#   build/release/lockstep train configs/cyclones.yaml
model: {name: detector, detector: {channels: [16, 32, 48], top_down: 2}}
loss: detection
data:
  files: [build/data/cyclones/train.h5]
  shift_axes: [-1]  # longitude is periodic
batch: {global: 4}
train: {steps: 1000, ema: 0.995, ema_warmup: true}
optimizer: {name: adamw, adamw: {weight_decay: 0.1}}
rate: {peak: 8e-3, warmup_steps: 50}
rate_shape: cosine
eval: {files: [build/data/cyclones/validation.h5]}
