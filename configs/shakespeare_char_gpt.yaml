# A small character-level GPT on Shakespeare: 4 layers, width 128, context 64, 2000 steps with batch size 12.
#   curl -O https://raw.githubusercontent.com/karpathy/char-rnn/master/data/tinyshakespeare/input.txt
#   build/release/lockstep data import text --input input.txt --output build/data/shakespeare.h5
#   build/release/lockstep train configs/shakespeare_char_gpt.yaml -n 2 --run-dir runs/shakespeare
#   build/release/lockstep generate runs/shakespeare --prompt "ROMEO:"
# Expected: validation loss of 1.76 to 1.78 nats per character; 73 s on two cores. nanoGPT reports 1.88 for this size; a bigram model reaches 2.49.
model: {name: gpt2, gpt2: {layers: 4, heads: 4, width: 128, dropout: 0}}
data: {files: [build/data/shakespeare.h5], context: 64, windows: random}
batch: {global: 12}
train: {steps: 2000, clip_norm: 1}
optimizer: {name: adamw, adamw: {beta2: 0.99, weight_decay: 0.1}}
rate: {peak: 3e-3, warmup_steps: 100}
rate_shape: {name: cosine, cosine: {final: 0.05}}
eval: {split: validation, every_steps: 500}
