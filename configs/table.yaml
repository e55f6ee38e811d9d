# A multi-layer perceptron for your own tabular data (docs/guides/importing-data.md).
#   lockstep data import table --input own.csv --target COLUMN --output table.h5
#   lockstep train configs/table.yaml        # for regression, add --set loss.name=mse
# Training on a few thousand rows takes seconds.
model: {name: mlp, mlp: {hidden: [64, 32]}}
data: {files: [table.h5]}
batch: {global: 32}
train: {epochs: 30}
optimizer: adamw
rate: {peak: 1e-3, warmup_steps: 50}
rate_shape: cosine
