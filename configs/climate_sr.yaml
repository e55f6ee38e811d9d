# 4x super-resolution of 2 m temperature fields with a U-Net that corrects bilinear interpolation. Ensemble member 3 is held out.
#   build/release/lockstep data import hdf5 --input trefht.h5 --tensors "[field=/trefht]" --sample-axes 2 --held-back "[3]" --output build/data/climate.h5
#   build/release/lockstep train configs/climate_sr.yaml -n 2
# Expected: area-weighted RMSE of 0.22 K on the held-out member (bilinear interpolation: 1.69 K); at most 7 minutes on two cores.
model: {name: unet, unet: {channels: 32, levels: 2, batch_norm: false}}
loss: mse
metric: {name: rmse, rmse: {by_area: true, unit: 20.8139}}
data: {files: [build/data/climate.h5], downsample: 4, upsample: bilinear}
batch: {global: 10}
train: {epochs: 40}
optimizer: {name: adamw, adamw: {weight_decay: 1e-4}}
rate: {peak: 1e-3, warmup_steps: 50}
rate_shape: cosine
eval: {split: validation, every_steps: 330}
