# 4x super-resolution: the input is the field itself, average-pooled and interpolated back to its grid.
# lockstep train fno.yaml -n 2
model:
  name: torch
  torch: {file: net.py, args: {width: 16, modes: 12, layers: 3}}
data: {files: [weather.h5], generate: weather, downsample: 4, upsample: bilinear}
loss: mse
metric: rmse
batch: {global: 16}
train: {epochs: 5}
optimizer: adamw
rate: {peak: 0.01}
rate_shape: cosine
