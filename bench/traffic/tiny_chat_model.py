"""Writes a tiny Llama with random weights, its tokenizer, and instructions from a text, for
trainers.py. Usage: tiny_chat_model.py TEXT DIRECTORY"""

from __future__ import annotations

import json
import sys
from pathlib import Path

import tokenizers
import torch
import transformers

VOCABULARY, SAMPLES = 1024, 2000
PROMPT_LETTERS, ANSWER_LETTERS = 30, 70
TEMPLATE = (
    "{% for each in messages %}{{ each.role }}: {{ each.content }}</s>{% endfor %}"
    "{% if add_generation_prompt %}assistant: {% endif %}"
)


def write_model(text: str, directory: Path) -> None:
    pairs = tokenizers.ByteLevelBPETokenizer()
    pairs.train_from_iterator([text], VOCABULARY, special_tokens=["<s>", "</s>", "<pad>"])
    tokenizer = transformers.PreTrainedTokenizerFast(
        tokenizer_object=tokenizers.Tokenizer.from_str(pairs.to_str()),
        bos_token="<s>",
        eos_token="</s>",
        pad_token="<pad>",
        chat_template=TEMPLATE,
    )
    tokenizer.save_pretrained(directory)
    config = transformers.LlamaConfig(
        vocab_size=VOCABULARY,
        hidden_size=128,
        intermediate_size=384,
        num_hidden_layers=2,
        num_attention_heads=4,
        bos_token_id=0,
        eos_token_id=1,
        pad_token_id=2,
    )
    torch.manual_seed(0)
    transformers.LlamaForCausalLM(config).bfloat16().save_pretrained(directory)


def write_data(text: str, directory: Path) -> None:
    """Writes each sample in Alpaca's format, and as a plain text."""
    length = PROMPT_LETTERS + ANSWER_LETTERS
    passages = [text[each * length : (each + 1) * length] for each in range(SAMPLES)]
    rows = [
        {"instruction": each[:PROMPT_LETTERS], "input": "", "output": each[PROMPT_LETTERS:]}
        for each in passages
    ]
    (directory / "text").mkdir(parents=True, exist_ok=True)
    (directory / "alpaca.json").write_text(json.dumps(rows))
    (directory / "dataset_info.json").write_text('{"passages": {"file_name": "alpaca.json"}}')
    (directory / "text/train.json").write_text(json.dumps([{"text": each} for each in passages]))


if __name__ == "__main__":
    source, output = Path(sys.argv[1]).read_text(), Path(sys.argv[2])
    write_model(source, output / "model")
    write_data(source, output / "data")
