#!/usr/bin/env python3
"""Fine-tunes an encoder with Hugging Face's Trainer and DeepSpeed's ZeRO, in bf16 on CPUs.

The task is to recognise from which quarter of a text a passage comes. The script knows nothing of
Lockstep. It prints the bytes and the time of a step in the last quarter, and the validation loss.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import sys
import time
from pathlib import Path
from typing import Any

os.environ["DS_ACCELERATOR"] = "cpu"

import deepspeed.comm.torch
import torch
import transformers

CLASSES, TOKENS, VALIDATION = 4, 16, 256
# These limits imitate a model that is much larger than they are.
LIMITS = {
    "stage3_prefetch_bucket_size": 1e6,
    "stage3_param_persistence_threshold": 2000,
    "stage3_max_live_parameters": 2e6,
    "stage3_max_reuse_distance": 2e6,
    "reduce_bucket_size": 4e6,
}


class Meter(transformers.TrainerCallback):  # type: ignore[misc]
    """Notes the time, and the bytes that this host has sent, after each step."""

    def __init__(self) -> None:
        self.times: list[float] = []
        self.sent: list[int] = []

    def on_step_end(self, *_: Any, **__: Any) -> None:
        lines = map(str.split, Path("/proc/net/dev").read_text().splitlines())
        self.sent.append(sum(int(words[9]) for words in lines if words[0] == "eth0:"))
        self.times.append(time.perf_counter())

    def result(self) -> dict[str, float]:
        steps = max(len(self.times) // 4, 2)
        times = self.times[-steps - 1 :]
        seconds = statistics.median(late - early for early, late in zip(times, times[1:]))
        return {"step_s": seconds, "bytes": (self.sent[-1] - self.sent[-steps - 1]) / steps}


def passages(encoder: str, text: Path) -> list[dict[str, Any]]:
    tokenizer = transformers.AutoTokenizer.from_pretrained(encoder)
    tokens = torch.tensor(tokenizer(text.read_text(), verbose=False)["input_ids"])
    rows = tokens[: len(tokens) // TOKENS * TOKENS].view(-1, TOKENS)
    order = torch.randperm(len(rows), generator=torch.Generator().manual_seed(0)).tolist()
    return [{"input_ids": rows[each], "labels": CLASSES * each // len(rows)} for each in order]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("encoder")
    parser.add_argument("text", type=Path)
    parser.add_argument("--stage", type=int, default=3)
    parser.add_argument("--steps", type=int, default=40)
    parser.add_argument("--lora", action="store_true")
    args = parser.parse_args()
    # Emulated hosts share no memory. The attribute deepspeed.comm.torch is PyTorch itself.
    vars(sys.modules["deepspeed.comm.torch"])["build_shm_op"] = lambda: None
    deepspeed.init_distributed("gloo")
    config = {
        "train_micro_batch_size_per_gpu": "auto",
        "gradient_accumulation_steps": "auto",
        "bf16": {"enabled": True},
        "zero_optimization": {"stage": args.stage, **LIMITS},
    }
    options = transformers.TrainingArguments(
        "out",
        max_steps=args.steps,
        learning_rate=2e-5,
        lr_scheduler_type="constant",
        per_device_train_batch_size=1,
        per_device_eval_batch_size=VALIDATION // 2,
        gradient_accumulation_steps=4,
        bf16=True,
        use_cpu=True,
        save_strategy="no",
        disable_tqdm=True,
        deepspeed=config,
    )
    transformers.set_seed(0)
    model = transformers.AutoModelForSequenceClassification.from_pretrained(
        args.encoder, num_labels=CLASSES, attn_implementation="eager"
    )
    if args.lora:
        import peft

        model = peft.get_peft_model(model, peft.LoraConfig(task_type="SEQ_CLS"))
    trained = sum(getattr(e, "ds_numel", e.numel()) for e in model.parameters() if e.requires_grad)
    samples, meter = passages(args.encoder, args.text), Meter()
    trainer = transformers.Trainer(
        model, options, train_dataset=samples[VALIDATION:], callbacks=[meter]
    )
    trainer.train()
    logits, labels, _ = trainer.predict(samples[:VALIDATION])  # its own loss is rounded to bf16
    loss = torch.nn.functional.cross_entropy(torch.tensor(logits), torch.tensor(labels)).item()
    if trainer.is_world_process_zero():
        print(json.dumps({"loss": loss, "trained": trained, **meter.result()}))


if __name__ == "__main__":
    main()
