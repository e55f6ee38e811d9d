# Finds cyclones and atmospheric rivers in generated weather fields with a box detector, trained by asynchronous groups as in "Deep
# Learning at 15PF" (Kurth et al., 2017). A quarter of the frames have no labels and contribute only reconstruction. See docs/guides/importing-data.md.
#   build/release/lockstep train configs/climate_boxes.yaml -n 4
model: {name: detector, detector: {channels: [16, 32, 48]}}
loss: {name: detection, detection: {reconstruction: 1}}
data:
  files: [data/weather_boxes.h5]
  generate: weather  # remove this line if you copy the config for your own data
  generate_with: {task: boxes}
  shift_axes: [-1]  # longitude is periodic
sync: {name: hybrid, hybrid: {asynchronous: true, groups: 2}}
batch: {global: 16, microbatch: 4}
train: {epochs: 8}
optimizer: {name: adamw, adamw: {weight_decay: 0.05}}
rate: {peak: 1e-2, warmup_steps: 20}
rate_shape: cosine
eval: {every_steps: 128}
