# Fashion-MNIST with a multi-layer perceptron (256-128-100): the smallest config that uses real data.
#   git clone --depth 1 https://github.com/zalandoresearch/fashion-mnist
#   build/release/lockstep data import idx --input fashion-mnist/data/fashion --output build/data/fashion.h5
#   build/release/lockstep train configs/fashion_mlp.yaml -n 2
# Expected: 89.5 % test accuracy; a minute on two cores. Published for this architecture: 88.3 %.
model: mlp
data: {files: [build/data/fashion.h5]}
batch: {global: 128}
train: {epochs: 12}
optimizer: {name: sgd, sgd: {nesterov: true, weight_decay: 5e-4}}
rate: {peak: 0.05, warmup_steps: 200}
rate_shape: cosine
eval: {every_steps: 936}
