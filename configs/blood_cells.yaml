# Detects red cells, white cells and platelets in the BCCD images at a quarter of their size. The files hold images [N, 3, 120, 160] and
# boxes [N, rows, 5]. docs/benchmarks/training.md describes the data and the results.
#   build/release/lockstep train configs/blood_cells.yaml
# To train on the Pascal VOC files of https://github.com/Shenggan/BCCD_Dataset instead:
#   build/release/lockstep data import images --input BCCD_Dataset/BCCD --size 120 --width 160 --output bccd.h5
#   build/release/lockstep train configs/blood_cells.yaml --set data.files=bccd.h5 --set eval.files=bccd.h5 --set eval.split=validation
model: {name: detector, detector: {channels: [16, 32, 48], blocks: [0, 1, 2]}}
loss: detection
data:
  files: [build/data/bccd/train.h5]
  flip_axes: [0, 1]
  crop: padded
  crop_padding: 8
  crop_border: mean
batch: {global: 4}
train: {steps: 2000, ema: 0.995, ema_warmup: true}
optimizer: {name: adamw, adamw: {weight_decay: 0.1}}
rate: {peak: 8e-3, warmup_steps: 50}
rate_shape: cosine
eval: {files: [build/data/bccd/validation.h5]}
