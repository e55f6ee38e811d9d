"""Fine-tunes a chat model with LoRA on SPLIT.jsonl, whose lines are {"prompt": ..., "response":
...}."""

import json
from typing import Any

import torch
import torch.nn.functional as F
from peft import LoraConfig, get_peft_model
from torch import Tensor, nn
from torch.nn.utils.rnn import pad_sequence
from transformers import AutoModelForCausalLM, AutoTokenizer

BASE = "HuggingFaceTB/SmolLM2-135M-Instruct"
IGNORED = -100  # the label of prompts and padding

Sample = tuple[list[int], list[int]]  # the tokens of the prompt and of the response
Batch = dict[str, Tensor]

tokenizer = AutoTokenizer.from_pretrained(BASE)  # `lockstep export` saves it with the model


def model(task: Any) -> nn.Module:
    rank = task.args.get("rank", 8)
    adapters = LoraConfig(
        task_type="CAUSAL_LM", r=rank, lora_alpha=2 * rank, target_modules="all-linear"
    )
    return get_peft_model(AutoModelForCausalLM.from_pretrained(BASE, dtype=torch.float32), adapters)


def encode(prompt: str, response: str) -> Sample:
    messages = [{"role": "user", "content": prompt}]
    return (
        tokenizer.apply_chat_template(messages, add_generation_prompt=True, return_dict=False),
        tokenizer.encode(response + tokenizer.eos_token, add_special_tokens=False),
    )


def read_rows(path: str) -> list[dict[str, str]]:
    with open(path, encoding="utf-8") as file:
        return [json.loads(line) for line in file if line.strip()]


def dataset(split: str) -> list[Sample]:
    return [encode(row["prompt"], row["response"]) for row in read_rows(f"{split}.jsonl")]


def collate(samples: list[Sample]) -> Batch:
    tokens = [prompt + response for prompt, response in samples]
    labels = [torch.tensor([IGNORED] * len(prompt) + response) for prompt, response in samples]
    padded = tokenizer.pad({"input_ids": tokens}, padding_side="right", return_tensors="pt")
    return {**padded, "labels": pad_sequence(labels, batch_first=True, padding_value=IGNORED)}


def loss(model: nn.Module, batch: Batch) -> tuple[Tensor, Tensor]:
    """A sum and a count give every response token the same weight, however the batch is split."""
    logits = model(
        input_ids=batch["input_ids"], attention_mask=batch["attention_mask"], use_cache=False
    ).logits
    labels = batch["labels"][:, 1:]
    counted = labels != IGNORED
    return F.cross_entropy(logits[:, :-1][counted], labels[counted], reduction="sum"), counted.sum()


def inputs(path: str) -> list[Sample]:
    return [encode(row["prompt"], "") for row in read_rows(path)]


def predict(model: Any, batch: Batch) -> list[str]:
    """Generation continues from the last column, so the prompts are padded on the left."""
    is_prompt = batch["attention_mask"].bool() & (batch["labels"] == IGNORED)
    tokens = [row[mask].tolist() for row, mask in zip(batch["input_ids"], is_prompt)]
    prompts = tokenizer.pad({"input_ids": tokens}, padding_side="left", return_tensors="pt").to(
        model.device
    )
    responses = model.generate(**prompts, max_new_tokens=32, do_sample=False)[
        :, prompts.input_ids.shape[1] :
    ]
    return [tokenizer.decode(response, skip_special_tokens=True) for response in responses]
