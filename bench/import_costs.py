#!/usr/bin/env python3
"""What importing costs: time and peak memory of `lockstep data import` for each importer, on
made-up inputs of one size and of ten times as much, as a Markdown table. Memory that grows with the
input shows at once.

  bench/import_costs.py build/release/lockstep
  bench/import_costs.py build/release/lockstep --scale 6 --only idx     # MNIST's size, and tenfold
"""

import argparse
import os
import pathlib
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator

WORDS = [
    "the",
    "of",
    "and",
    "to",
    "in",
    "that",
    "was",
    "his",
    "with",
    "for",
    "which",
    "have",
    "from",
    "there",
]
BLOCK = 1 << 20


def letters(count: int) -> Iterator[bytes]:
    """Words in lines: `count` bytes in blocks, without a period that a compressor could use."""
    state = 1
    while count > 0:
        words = []
        for _ in range(BLOCK // 4):
            state = state * 6364136223846793005 + 1442695040888963407 & (1 << 64) - 1
            words.append(WORDS[(state >> 33) % len(WORDS)] + ("\n" if state >> 60 == 0 else " "))
        block = "".join(words).encode()[:count]
        count -= len(block)
        yield block


def noise(count: int) -> Iterator[bytes]:
    """`count` bytes of six random bits each, in blocks."""
    import numpy as np

    random = np.random.default_rng(0)
    while count > 0:
        block = random.integers(0, 64, min(count, BLOCK), dtype=np.uint8)
        count -= len(block)
        yield block.tobytes()


def write(path: pathlib.Path, *parts: bytes | Iterator[bytes]) -> None:
    with path.open("wb") as file:
        for part in parts:
            file.writelines([part] if isinstance(part, bytes) else part)


def make_idx(folder: pathlib.Path, factor: float) -> None:
    for name, count in (("train", int(10_000 * factor)), ("t10k", 1000)):
        sizes = b"".join(size.to_bytes(4, "big") for size in (count, 28, 28))
        write(folder / f"{name}-images-idx3-ubyte", b"\0\0\x08\x03" + sizes, noise(count * 784))
        write(
            folder / f"{name}-labels-idx1-ubyte",
            b"\0\0\x08\x01" + sizes[:4],
            bytes(i % 10 for i in range(count)),
        )


def make_cifar(folder: pathlib.Path, factor: float) -> None:
    import numpy as np

    random = np.random.default_rng(0)
    for name, count in (("train", int(4000 * factor)), ("test", 1000)):
        blocks = (
            random.integers(0, 10, (min(1000, count - i), 3073), dtype=np.uint8)
            for i in range(0, count, 1000)
        )
        write(folder / f"{name}.bin", (block.tobytes() for block in blocks))


def make_images(folder: pathlib.Path, factor: float) -> None:
    import numpy as np
    from PIL import Image

    random = np.random.default_rng(0)
    for i in range(int(300 * factor)):
        place = folder / "images" / f"class{i % 3}"
        place.mkdir(parents=True, exist_ok=True)
        small = Image.fromarray(random.integers(0, 256, (16, 16, 3), dtype=np.uint8))
        small.resize((256, 256)).save(place / f"{i}.jpg")


def make_text(folder: pathlib.Path, factor: float) -> None:
    write(folder / "text.txt", letters(int(5e6 * factor)))


def make_gpt2(folder: pathlib.Path, factor: float) -> None:
    """A text, and a small vocabulary in GPT-2's form: all bytes, then each word letter by
    letter."""
    import json

    make_text(folder, factor)
    printable = [*range(33, 127), *range(161, 173), *range(174, 256)]
    others = [byte for byte in range(256) if byte not in printable]
    tokens = [chr(byte) for byte in printable] + [chr(256 + i) for i in range(len(others))]
    merges = []
    for word in ["\u0120" + word for word in WORDS]:
        for end in range(2, len(word) + 1):
            if word[:end] not in tokens:
                tokens.append(word[:end])
                merges.append(f"{word[: end - 1]} {word[end - 1]}")
    (folder / "encoder.json").write_text(json.dumps({token: i for i, token in enumerate(tokens)}))
    (folder / "vocab.bpe").write_text(
        "#version: 0.2\n" + "\n".join(merges) + "\n", encoding="utf-8"
    )


def make_tokens(folder: pathlib.Path, factor: float) -> None:
    import numpy as np

    random = np.random.default_rng(0)
    blocks = (
        random.zipf(1.3, BLOCK).clip(0, 50256).astype("<u2").tobytes()
        for _ in range(int(10 * factor))
    )
    write(folder / "train.bin", blocks)


def make_hdf5(folder: pathlib.Path, factor: float) -> None:
    import h5py
    import numpy as np

    random = np.random.default_rng(0)
    with h5py.File(folder / "fields.h5", "w") as file:
        fields = file.create_dataset("t", (int(600 * factor), 64, 128), "<f4")
        for i in range(0, len(fields), 100):
            fields[i : i + 100] = random.integers(0, 1000, (len(fields[i : i + 100]), 64, 128)) / 8


# Name, importer and its options, what makes the input.
Maker = Callable[[pathlib.Path, float], None]
IMPORTS: dict[str, tuple[str, Maker]] = {
    "idx": ("idx --input .", make_idx),
    "cifar": ("cifar --train train.bin --test test.bin", make_cifar),
    "images": ("images --input images --size 64", make_images),
    "text-bytes": ("text --input text.txt --tokenizer bytes", make_text),
    "text-characters": ("text --input text.txt", make_text),
    "text-gpt2": (
        "text --input text.txt --tokenizer gpt2 --encoder encoder.json --vocabulary vocab.bpe",
        make_gpt2,
    ),
    "tokens": ("tokens --train train.bin", make_tokens),
    "hdf5": ("hdf5 --input fields.h5 --tensors [field=/t]", make_hdf5),
}


def measure(program: pathlib.Path, name: str, factor: float) -> tuple[float, float, float]:
    """Runs one import, and returns the MB of input, the seconds, and the peak memory in MB."""
    with tempfile.TemporaryDirectory() as folder:
        # Inputs are made by another process: Linux counts the memory of the process that starts a
        # program as its own.
        subprocess.run(
            [sys.executable, __file__, folder, "--make", name, "--scale", str(factor)], check=True
        )
        size = sum(
            path.stat().st_size for path in pathlib.Path(folder).rglob("*") if path.is_file()
        )
        command = [str(program), "data", "import", *IMPORTS[name][0].split(), "--output", "out.h5"]
        began = time.perf_counter()
        process = subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL)
        _, status, usage = os.wait4(process.pid, 0)
        seconds = time.perf_counter() - began
        process.returncode = os.waitstatus_to_exitcode(status)
        if process.returncode != 0:
            sys.exit(f"{' '.join(command)}: exit code {process.returncode}")
        return size / 1e6, seconds, usage.ru_maxrss / 1e3


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("program", type=pathlib.Path, help="the lockstep program")
    parser.add_argument("--scale", type=float, default=1.0, help="multiplies all sizes")
    parser.add_argument(
        "--only", nargs="+", choices=IMPORTS, default=list(IMPORTS), help="run only these imports"
    )
    parser.add_argument("--make", choices=IMPORTS, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.make:
        IMPORTS[options.make][1](options.program, options.scale)
        return
    print("| import | input | time | peak memory | ten times the input | time | peak memory |")
    print("|---|---|---|---|---|---|---|")
    for name in options.only:
        cells = []
        for factor in (options.scale, 10 * options.scale):
            size, seconds, memory = measure(options.program.resolve(), name, factor)
            cells.append(f"{size:,.0f} MB | {seconds:.1f} s | {memory:,.0f} MB")
        print(f"| {name} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
