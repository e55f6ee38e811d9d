"""Two steps of a small GPT-2 with Transformers' Trainer. Writes the time of step 1 and a hash of
the weights."""

import hashlib
import json
import sys
import time
from typing import Any

import torch
from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainerCallback, TrainingArguments

step_times: list[float] = []


class Timer(TrainerCallback):  # type: ignore[misc]
    def on_step_end(self, *_: Any, **__: Any) -> None:
        step_times.append(time.time())


torch.manual_seed(0)
config = GPT2Config(
    vocab_size=256, n_positions=32, n_embd=32, n_layer=2, n_head=2, bos_token_id=0, eos_token_id=0
)
model = GPT2LMHeadModel(config)
rows = [{"input_ids": row, "labels": row} for row in torch.randint(256, (256, 32))]
arguments = TrainingArguments(
    "out", use_cpu=True, max_steps=2, save_strategy="no", report_to=[], disable_tqdm=True
)
Trainer(model, arguments, train_dataset=rows, callbacks=[Timer()]).train()
if arguments.process_index == 0:
    weights = hashlib.sha256(
        b"".join(each.detach().numpy().tobytes() for each in model.parameters())
    ).hexdigest()
    with open(sys.argv[1], "w") as file:
        json.dump({"step_1": step_times[0], "weights": weights[:8]}, file)
torch.distributed.destroy_process_group()  # without it, Gloo may abort at exit
