# CosmoFlow (MLPerf HPC): four cosmological parameters from a volume of dark matter, with five 3 x 3 x 3 convolutions.
# The benchmark publishes TFRecord files. Convert them to HDF5 files with x [N, 128, 128, 128, 4], the particle counts,
# and y [N, 4]. The benchmark's target is a mean absolute error of 0.124; this config has not been trained on its data, and the
# batch size and learning rate are starting points.
# soft_cap 1.2 is the final 1.2 tanh, with its argument divided by 1.2.
#   build/release/lockstep train configs/cosmoflow.yaml -n 4
model:
  name: layers
  layers:
    list: [conv 32, leaky_relu, max_pool, conv 64, leaky_relu, max_pool, conv 128, leaky_relu, max_pool,
           conv 256, leaky_relu, max_pool, conv 512, leaky_relu, max_pool, flatten,
           linear 128, leaky_relu, dropout 0.5, linear 64, leaky_relu, dropout 0.5, linear, soft_cap 1.2]
loss: mse
metric: mae
data: {files: ["build/data/cosmoflow/train*.h5"], input: x, target: y, layout: channels_last, input_transform: log1p, threads: 2}
batch: {global: 64, microbatch: 1}
train: {epochs: 32}
optimizer: {name: sgd, sgd: {momentum: 0.9}}
rate: {peak: 1e-3, warmup_steps: 500}
rate_shape: cosine
eval: {files: ["build/data/cosmoflow/validation*.h5"], every_steps: 8192}
