#!/usr/bin/env python3
"""Compares Lockstep's models with PyTorch, torchvision and Hugging Face, in f32 on the CPU.

Weights are exchanged in both directions as safetensors; logits, losses, gradients, batch statistics and ten-step loss
trajectories must agree. Each comparison prints its error and tolerance. Needs torch,
torchvision, transformers, safetensors, h5py and numpy; without them it exits with code 77 (skipped).

    python3 tests/peers/same_models.py build/release/lockstep [--only gpt2] [--quick] [--part short]
"""
import argparse
import os
import sys
import tempfile

try:
    import torch
    import torchvision
    import transformers

    import checks
    import detector
    import scientific
    from bench import Bench, Report
except ImportError as error:
    print(f"skipped: {error}. Install torch, torchvision, transformers, safetensors, h5py and numpy to compare.")
    sys.exit(77)

# Further parameters of other checks. ./test.sh omits them, and ./test.sh --all runs them as a second test.
FURTHER = {
    "trajectory of resnet20, adamw",
    "trajectory of gpt2, sgd",
    "twin unet 1-D, regression",
    "twin unet 3-D, class weights",
    "twin detector, racah, microbatches of 1",
    "twin detector, giou",
    "twin detector, racah, pseudo-labels",
}


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("program", help="path of the lockstep executable")
    parser.add_argument("--only", default="", help="run only the checks whose name contains this text")
    parser.add_argument("--quick", action="store_true", help="skip GPT-2 124M and ResNet-50 at full size")
    parser.add_argument("--part", choices=["short", "further"], help="run only one of the two CTest tests")
    words = parser.parse_args()
    torch.manual_seed(1)
    torch.set_num_threads(int(os.environ.get("OMP_NUM_THREADS", "2")))
    print(f"PyTorch {torch.__version__}, torchvision {torchvision.__version__}, transformers {transformers.__version__}")
    report = Report()
    for name, check, large in checks.ALL + scientific.ALL + detector.ALL:
        part = "further" if name in FURTHER else "short"
        if words.only in name and words.part in (None, part) and not (large and words.quick):
            with tempfile.TemporaryDirectory() as folder:
                check(Bench(os.path.abspath(words.program), folder), report, name)
    print(f"{report.passed} passed, {report.failed} failed")
    sys.exit(1 if report.failed or not report.passed else 0)


if __name__ == "__main__":
    main()
