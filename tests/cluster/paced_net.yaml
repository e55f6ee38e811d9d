model: {name: torch, torch: {file: paced_net.py, workers: 2, args: {pause_s: 1}}}
batch: {global: 8} # 150 steps per epoch
train: {steps: 160}
optimizer: adamw
rate: {peak: 0.01}
eval: {microbatches: 2}
run: {log_every: 1}
