# Fashion-MNIST with a small convolutional network.
#   git clone --depth 1 https://github.com/zalandoresearch/fashion-mnist
#   build/release/lockstep data import idx --input fashion-mnist/data/fashion --output build/data/fashion.h5
#   build/release/lockstep train configs/fashion_cnn.yaml -n 2
# Expected: 92.6 to 93.0 % test accuracy; 2 minutes on two cores.
model: cnn
data: {files: [build/data/fashion.h5], flip: true}
batch: {global: 128}
train: {epochs: 10}
optimizer: {name: sgd, sgd: {nesterov: true, weight_decay: 5e-4}}
rate: {peak: 0.1, warmup_steps: 200}
rate_shape: cosine
eval: {every_steps: 936}
