# Classifies extreme-weather patterns (calm, cyclone, front, atmospheric river). The first run generates the built-in synthetic dataset.
#   build/release/lockstep train configs/quickstart.yaml -n 2
# Expected: 92 to 98 % test accuracy; 14 s to a minute on two cores.
model: cnn
data:
  files: [build/data/weather.h5]
  generate: weather  # remove this line if you copy the config for your own data
batch: {global: 64}
train: {epochs: 8}
rate: {peak: 0.05, warmup_steps: 50}
rate_shape: cosine
