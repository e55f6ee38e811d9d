# The physics classifier of "Deep Learning at 15PF" (Kurth et al., 2017), with the four convolutional blocks of NERSC's
# hep_cnn_benchmark: signal or background, from detector images. The files hold data [N, 3, 224, 224] and label [N]; NERSC provides
# them to its users on request.
# All events count equally here: the weights per event are not used. This config has not been trained on that data, and the batch
# size and learning rate are starting points.
#   build/release/lockstep train configs/hep_cnn.yaml -n 4
model:
  name: layers
  layers:
    list: [conv 128, relu, max_pool, conv 128, relu, max_pool, conv 128, relu, max_pool, conv 128, relu, global_pool, linear]
data: {files: ["build/data/hep/train*.h5"], input: data, target: label, classes: 2, threads: 2}
batch: {per_rank: 8}
train: {epochs: 10}
optimizer: {name: adamw, adamw: {decoupled: false, weight_decay: 0}}
rate: {peak: 1e-4}
eval: {files: ["build/data/hep/validation*.h5"], every_steps: 5000}
