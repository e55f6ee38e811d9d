#!/usr/bin/env python3
"""translate.py FROM TO: rewrites a CUDA source as C++ that emulated_gpu/kernel.h runs on the host.

What is no C++ is rewritten: kernel<<<grid, block, shared, stream>>>(arguments), dynamic shared
memory and PTX.
"""

import re
import sys
from pathlib import Path

DYNAMIC = re.compile(r"extern __shared__ (\w+) (\w+)\[\];")
ALIGNED = re.compile(r"__shared__ (alignas\([^()]*\))")
ASSEMBLY = re.compile(r'asm(?: volatile)?\(\s*"([^"]*)"\s*:(.*?)\);', re.DOTALL)
OPERAND = re.compile(r'"=?[a-z]"\(((?:[^()]|\([^()]*\))*)\)')
# %n: the n-th operand.
PTX = {
    "ex2.approx.ftz.f32 %0, %1;": "%0 = exp2f(%1)",
    "mov.u64 %0, %globaltimer;": "%0 = ::emulated_gpu::timer_ns()",
    "st.release.sys.global.u32 [%0], %1;": "__atomic_store_n(%0, %1, __ATOMIC_RELEASE)",
    "ld.acquire.sys.global.u32 %0, [%1];": "%0 = __atomic_load_n(%1, __ATOMIC_ACQUIRE)",
    "st.volatile.global.v4.u32 [%0], {%1, %2, %3, %4};": "*(%0) = uint4{%1, %2, %3, %4}",
    "ld.volatile.global.v4.u32 {%0, %1, %2, %3}, [%4];": "line = *(%4)",
}


def closing(text: str, at: int) -> int:
    """Returns the place of the bracket that closes the one at `at`."""
    depth = 0
    for i in range(at, len(text)):
        depth += {"(": 1, ")": -1}.get(text[i], 0)
        if depth == 0:
            return i
    raise ValueError("a bracket is not closed")


def kernel_begin(text: str, end: int) -> int:
    """Returns where the name of the kernel begins that ends before `end`, template arguments
    included."""
    i = end
    if text[i - 1] == ">":
        depth = 0
        while True:
            i -= 1
            depth += {">": 1, "<": -1}.get(text[i], 0)
            if depth == 0:
                break
    while re.match(r"[\w:]", text[i - 1]):
        i -= 1
    return i


def launches(text: str) -> str:
    while (mark := text.find("<<<")) >= 0:
        end = len(text[:mark].rstrip())
        begin = kernel_begin(text, end)
        shape_end = text.index(">>>", mark)
        opened = text.index("(", shape_end)
        closed = closing(text, opened)
        given = text[opened + 1 : closed].strip()
        text = (
            f"{text[:begin]}::emulated_gpu::Launch({text[mark + 3 : shape_end]})"
            f".run([=](const auto&... given) {{ {text[begin:end]}(given...); }}"
            f"{', ' + given if given else ''}){text[closed + 1 :]}"
        )
    return text


def assembly(match: re.Match[str]) -> str:
    operands = OPERAND.findall(match[2])
    return re.sub(r"%(\d)", lambda number: f"({operands[int(number[1])]})", PTX[match[1]]) + ";"


def translated(text: str) -> str:
    text = text.replace("#ifdef __CUDACC__", "#if 1")
    text = DYNAMIC.sub(
        r"auto* \2 = static_cast<\1*>(::emulated_gpu::dynamic_shared_memory());", text
    )
    text = ALIGNED.sub(r"\1 __shared__", text)
    return launches(ASSEMBLY.sub(assembly, text))


def main() -> None:
    source, target = Path(sys.argv[1]), Path(sys.argv[2])
    target.parent.mkdir(parents=True, exist_ok=True)
    target.write_text(f'#line 1 "{source}"\n{translated(source.read_text())}')


if __name__ == "__main__":
    main()
