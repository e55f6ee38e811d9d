"""Prints a script's verdicts. Each remedy is given once, and a brief terminal (../output.py) gets a
short form."""

from __future__ import annotations

from typing import NamedTuple

from ..._base.run_files import rank_log_name
from ..output import LONGEST_BRIEF_TEXT, Output

# A healthy run under compress.name=auto may have these, because a slow link stays slow.
USUAL_CAUSES = "healthy", "communication", "unknown"


class VerdictLines(NamedTuple):
    """A verdict, as api/script_monitor.cpp returns it."""

    cause: str
    gain: float | None
    text: str
    remedy: str  # its alternatives are separated by semicolons, the best first
    without_remedy: str
    whole: str

    def brief(self) -> str:
        """Returns the most informative form that fits on a brief terminal."""
        start = f"verdict: {self.cause}"
        if self.gain:
            start += f", which costs {100 * self.gain:.0f} % of the steps' time"
        forms = [f"verdict: {self.whole}"]
        if self.remedy:
            forms.append(f"{start}. Remedy: {self.remedy.partition('; ')[0]}")
        else:
            forms.append(f"verdict: {self.cause}: {self.text}")
        fitting = (each for each in forms if len(each) <= LONGEST_BRIEF_TEXT)
        return next(fitting, f"{start}; see {rank_log_name(0)}")


class VerdictPrinter:
    def __init__(self, output: Output) -> None:
        self.output = output
        self.causes: set[str] = set()  # those that have been printed

    def print(self, verdict: VerdictLines, is_final: bool) -> None:
        """Prints a verdict. A brief terminal gets each fault once, and one usual verdict."""
        is_repeated = verdict.cause in self.causes
        self.causes.add(verdict.cause)
        text = f"verdict: {verdict.without_remedy if is_repeated else verdict.whole}"
        if verdict.cause not in USUAL_CAUSES and not is_repeated:
            self.output.print(text, verdict.brief())
        elif verdict.cause in USUAL_CAUSES and (is_final or verdict.cause == "communication"):
            self.output.remark("verdict", text, verdict.brief())
        else:
            self.output.detail(text)
