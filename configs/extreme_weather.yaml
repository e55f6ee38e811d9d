# The published detector of Racah et al. (2017), with 66.5 M parameters, on the ExtremeWeather files as they are: images
# [1460, 16, 768, 1152] and boxes [1460, 15, 5]. It has their loss and optimizer. It has not been trained on that data, and the
# batch size and length are starting points. See docs/guides/importing-data.md.
#   build/release/lockstep train configs/extreme_weather.yaml -n 4
model: {name: detector, detector: {preset: racah}}
loss: {name: detection, detection: {form: racah, reconstruction: 10}}
metric: {name: average_precision, average_precision: {iou: [0.1, 0.5]}}
data:
  files: [build/data/extreme_weather/climo_1979.h5]
  classes: 4
  class_names: [tropical depression, tropical cyclone, extratropical cyclone, atmospheric river]
  shift_axes: [-1]  # longitude is periodic
batch: {per_rank: 1}
train: {epochs: 20}
# 5e-4 x the sum of the squared weights
optimizer: {name: adamw, adamw: {decoupled: false, weight_decay: 1e-3}}
rate: {peak: 1e-4}
eval: {files: [build/data/extreme_weather/climo_1984.h5], every_steps: 2000}
