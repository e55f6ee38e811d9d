# GPT-2 124M (Radford et al., 2019) on GPT-2 tokens, context 1024, with the settings of the GPT-3 paper's 125M model.
#   git clone https://github.com/karpathy/nanoGPT && python3 nanoGPT/data/openwebtext/prepare.py
#   build/release/lockstep data import tokens --train nanoGPT/data/openwebtext/train.bin --validation nanoGPT/data/openwebtext/val.bin --output build/data/tokens.h5
#   build/release/lockstep train configs/gpt2_124m.yaml -n 2
# 124,439,808 parameters: needs GPUs or a large cluster. --dry-run prints the cost.
# bf16 mixed precision needs a GPU or a CPU with AVX512-BF16; otherwise add --set train.precision=f32.
model: {name: gpt2, gpt2: {size: 124M, dropout: 0}}
data: {files: [build/data/tokens.h5], context: 1024}
batch: {global: 512, microbatch: 4}
train: {steps: 20000, clip_norm: 1, precision: bf16}
optimizer: {name: adamw, adamw: {beta2: 0.95, weight_decay: 0.1}}
rate: {peak: 6e-4, warmup_steps: 700}
rate_shape: {name: cosine, cosine: {final: 0.1}}
eval: {split: validation, every_steps: 250, microbatches: 20}
checkpoint: {every_steps: 1000}
