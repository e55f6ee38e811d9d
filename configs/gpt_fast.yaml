# A faster-converging variant of shakespeare_char_gpt, with rotary embeddings, QK normalisation, squared ReLU and Muon.
#   curl -O https://raw.githubusercontent.com/karpathy/char-rnn/master/data/tinyshakespeare/input.txt
#   build/release/lockstep data import text --input input.txt --output build/data/shakespeare.h5
#   build/release/lockstep train configs/gpt_fast.yaml -n 2 --run-dir runs/fast
#   build/release/lockstep generate runs/fast --prompt "ROMEO:"
# Expected: validation loss of 1.57 nats per character (shakespeare_char_gpt: 1.77 after the same number of steps).
model:
  name: gpt2
  gpt2: {layers: 4, heads: 4, width: 128, dropout: 0, positions: rotary, normalised_qk: true, activation: squared_relu}
data: {files: [build/data/shakespeare.h5], context: 64, windows: random}
batch: {global: 12}
train: {steps: 2000, clip_norm: 1}
optimizer: {name: muon, muon: {beta2: 0.99, weight_decay: 0.1}}
rate: {peak: 3e-3, warmup_steps: 100}
rate_shape: {name: cosine, cosine: {final: 0.05}}
eval: {split: validation, every_steps: 500}
