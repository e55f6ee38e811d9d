# Jordan's fast CIFAR-10 network ("94% on CIFAR-10 in 3.29 Seconds on a Single GPU", 2024): patch whitening, identity
# initialisation, alternating flips and six-view test-time augmentation. Trained with Muon.
#   curl https://www.cs.toronto.edu/~kriz/cifar-10-binary.tar.gz | tar xz
#   build/release/lockstep data import cifar --train "cifar-10-batches-bin/data_batch_*.bin" --test cifar-10-batches-bin/test_batch.bin --output build/data/cifar10.h5
#   build/release/lockstep train configs/cifar_fast.yaml -n 2
# Expected with 20,000 training images: about 91 % accuracy on 4,000 held-out images, in 7 minutes on two cores (AMD EPYC with AVX2).
# Published with all 50,000 images: 94 % test accuracy.
# On a GPU: --set device=cuda --set train.precision=bf16
# To stop at a target accuracy and report the time taken: --set train.until.accuracy=0.9 --set eval.every_steps=25
model:
  name: layers
  layers:
    list:
      - conv 24 kernel=2 padding=0 start=whitened name=whiten
      - gelu
      - conv 64 start=identity bias=false name=block1.conv1
      - max_pool
      - norm scale=false momentum=0.4 name=block1.norm1
      - gelu
      - conv 64 start=identity name=block1.conv2
      - norm scale=false momentum=0.4 name=block1.norm2
      - gelu
      - conv 256 start=identity bias=false name=block2.conv1
      - max_pool
      - norm scale=false momentum=0.4 name=block2.norm1
      - gelu
      - conv 256 start=identity name=block2.conv2
      - norm scale=false momentum=0.4 name=block2.norm2
      - gelu
      - conv 256 start=identity bias=false name=block3.conv1
      - max_pool
      - norm scale=false momentum=0.4 name=block3.norm1
      - gelu
      - conv 256 start=identity name=block3.conv2
      - norm scale=false momentum=0.4 name=block3.norm2
      - gelu
      - max_pool 3
      - flatten
      - linear start=zeros name=head
loss: {name: softmax_cross_entropy, softmax_cross_entropy: {label_smoothing: 0.1}}
data: {files: [build/data/cifar10.h5], crop: padded, crop_padding: 2, crop_border: reflect, flip: true, flip_order: alternating}
batch: {global: 800}
train: {epochs: 8}
optimizer:
  name: muon
  rates: ["head.*=0.087", "whiten.bias=950", "*.bias=450"]  # these parameters use SGD
  muon: {others: sgd, reach: spectral, momentum: 0.64, iterations: 3, weight_decay: 0.05}
rate: {peak: 0.3}
rate_shape: linear
eval: {views: 6}
