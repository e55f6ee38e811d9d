# A small ResNet for your own images (docs/guides/built-in-models.md). Works best when fine-tuned from pretrained weights.
#   lockstep data import images --input photos/ --size 32 --output photos.h5        # one subdirectory per class
#   lockstep train configs/photos.yaml --set init.weights=runs/base
# Expected with 1,080 Fashion-MNIST images in ten classes: 85 % accuracy on 2,000 held-out images when pretrained on CIFAR-10, 79 % from scratch; a minute on one core.
model: {name: resnet, resnet: {depth: 20}}
data: {files: [photos.h5], crop: padded, flip: true}
batch: {global: 32}
train: {epochs: 15}
optimizer: {name: sgd, sgd: {nesterov: true, weight_decay: 5e-4}}
rate: {peak: 0.02, warmup_steps: 50}
rate_shape: cosine
