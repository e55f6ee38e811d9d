# ResNet-20 on CIFAR-10 (He et al., 2016): pad-and-crop, flips, SGD with momentum.
#   curl https://www.cs.toronto.edu/~kriz/cifar-10-binary.tar.gz | tar xz
#   build/release/lockstep data import cifar --train "cifar-10-batches-bin/data_batch_*.bin" --test cifar-10-batches-bin/test_batch.bin --output build/data/cifar10.h5
#   build/release/lockstep train configs/cifar_resnet20.yaml -n 2
# Expected with 20,000 training images: 86 % test accuracy, or 83 % with 15 epochs (6 minutes on two cores).
# Published for all 50,000 images and many more epochs: 91.25 to 91.7 %.
model: {name: resnet, resnet: {depth: 20}}
data: {files: [build/data/cifar10.h5], crop: padded, flip: true}
batch: {global: 128}
train: {epochs: 30}
optimizer: {name: sgd, sgd: {nesterov: true, weight_decay: 5e-4}}
rate: {peak: 0.1, warmup_steps: 200}
rate_shape: cosine
