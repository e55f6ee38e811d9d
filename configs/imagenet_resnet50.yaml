# ResNet-50 on ImageNet-1k with the large-batch method of Goyal et al. (2017): warm-up and linear learning-rate scaling.
# DIR contains train/ and val/ of ILSVRC2012 (https://image-net.org, registration required), each with one subdirectory per class.
#   build/release/lockstep data import images --input DIR --size 256 --output build/data/imagenet.h5
#   build/release/lockstep train configs/imagenet_resnet50.yaml -n 2
# 25,557,032 parameters: needs GPUs or a large cluster. --dry-run prints the cost.
model: {name: resnet, resnet: {depth: 50, zero_last_gamma: true}}
loss: {name: softmax_cross_entropy, softmax_cross_entropy: {label_smoothing: 0.1}}
data: {files: ["build/data/imagenet*.h5"], size: 224, crop: resized, flip: true, threads: 4}
batch: {per_rank: 256, microbatch: 32}
train: {epochs: 90}
optimizer: {name: sgd, sgd: {weight_decay: 1e-4}}
rate: {peak: 0.1, scaling: linear, reference_batch: 256, warmup_steps: 3125}
rate_shape: cosine
eval: {split: validation, every_steps: 5000}
checkpoint: {every_steps: 5000}
