# Segmentation of tropical cyclones and atmospheric rivers with a U-Net, on data in the layout of DeepCAM (MLPerf HPC): one file per
# sample, with climate/data [768, 1152, 16] and climate/labels_0 [768, 1152]. The benchmark's own model is DeepLabv3+. This config has
# not been trained on its data; the batch size and learning rate are starting points.
#   build/release/lockstep train configs/deepcam.yaml -n 4
model: {name: unet, unet: {channels: 32, levels: 4}}
# The weights are DeepCAM's: class frequency^-0.125.
loss: {name: softmax_cross_entropy, softmax_cross_entropy: {class_weights: [1.002, 2.613, 1.717]}}
metric: iou
data:
  files: ["build/data/deepcam/train/data-*.h5"]
  sample_axes: 0
  input: data
  target: labels_0
  layout: channels_last
  classes: 3
  estimate_statistics: true
  shift_axes: [-1]  # longitude is periodic
  threads: 2
batch: {global: 64, microbatch: 1}
train: {epochs: 20}
optimizer: {name: adamw, adamw: {weight_decay: 1e-2}}
rate: {peak: 1e-3, warmup_steps: 400}
rate_shape: cosine
eval: {files: ["build/data/deepcam/validation/data-*.h5"], every_steps: 2000}
