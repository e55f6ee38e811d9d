"""transformers.Trainer (version 5) that saves on SIGTERM, and resumes by itself. It does not import
Lockstep.

lockstep slurm --nodes 2 --checkpoints out --submit -- examples/scripts/trainer.py --out out
"""

from __future__ import annotations

import argparse
from pathlib import Path

import torch
from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainingArguments, set_seed


def last_complete_checkpoint(out: Path) -> str | None:
    """resume_from_checkpoint=True would also choose a partial one. Trainer writes
    trainer_state.json last."""
    states = [
        file for file in out.glob("checkpoint-*/trainer_state.json") if file.stat().st_size > 0
    ]
    return str(max(states, key=lambda file: file.stat().st_mtime).parent) if states else None


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--out", type=Path, default=Path("out"))
    parser.add_argument("--steps", type=int, default=1000)
    parser.add_argument("--save-every", type=int, default=100)
    args = parser.parse_args()

    set_seed(0)
    config = GPT2Config(
        vocab_size=64,
        n_positions=16,
        n_embd=32,
        n_layer=1,
        n_head=2,
        bos_token_id=0,
        eos_token_id=0,
    )
    sequences = (
        torch.randint(64, (512, 1)) + torch.randint(1, 4, (512, 1)) * torch.arange(16)
    ) % 64
    options = TrainingArguments(
        output_dir=str(args.out),
        max_steps=args.steps,
        learning_rate=3e-3,
        use_cpu=not torch.cuda.is_available(),
        disable_tqdm=True,
        save_steps=args.save_every,
        save_total_limit=2,
        enable_jit_checkpoint=True,  # save and stop on SIGTERM
    )
    dataset = [{"input_ids": tokens, "labels": tokens} for tokens in sequences]
    trainer = Trainer(model=GPT2LMHeadModel(config), args=options, train_dataset=dataset)
    trainer.train(resume_from_checkpoint=last_complete_checkpoint(args.out))


if __name__ == "__main__":
    main()
