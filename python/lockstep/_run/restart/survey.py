"""Lists one disk's files for its catalog.

A file is below a *root*: "" for the place of --checkpoints, or else a shelf of replicas or the
ledger's mirror. Its *name* is its path relative to the place, which may differ between the hosts.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Any, NamedTuple

from ..._base.run_files import COPIES_DIRECTORY, LEDGER_FILE
from ..disks import Disks
from ..distributed.groups import NO_DEADLINE
from ..options import Options
from ..run_directory import RunDirectory
from . import contents
from .assessment import Grade, assess
from .contents import STATE_SUFFIX, File, is_log_or_media
from .layout import POINTER_NAME, STEP_WORD, Candidate, Place
from .ledger import Launch, Ledger
from .listing import Listing
from .record import Record
from .store import Store, find_store

GIVEN = "<start-from>"  # begins the names of the files of --start-from outside the place
LOG, TEXT, STATE = range(3)  # the values of Role
Json = dict[str, Any]  # a struct of job/saves
# These counters differ between the shards of one save.
OWN_COUNTER = re.compile(rf"rank|shard|^optimizer$|^name (?!{STEP_WORD}$)")


class Listed(NamedTuple):
    """A candidate on one disk."""

    seed: Json
    modified_ns: int
    counters: dict[str, float]
    matters: bool  # a script that searches for its checkpoint may look at it


def progress_of(counters: dict[str, float]) -> str:
    """Returns a text that is equal for the parts of one save, or "" if nothing shows the step."""
    return " ".join(f"{k}={v}" for k, v in sorted(counters.items()) if not OWN_COUNTER.search(k))


class Survey:
    """This host's view of the checkpoints. Only a keeper has a ledger and a store."""

    def __init__(self, options: Options, directory: RunDirectory, place: Place) -> None:
        """Collective. Finds the disks."""
        self.options, self.directory, self.place = options, directory, place
        self.world, run = directory.groups.world, Path(directory.path)
        self.resumes = bool(options.checkpoints or options.on_restart)
        self.disks = Disks(self.world, place.directory) if options.checkpoints else directory.disks
        shares_run = self.disks.are_separate and not directory.disks.are_separate
        self.ledger_file = run / (LEDGER_FILE + f"-{os.uname().nodename}" * shares_run)
        self.ledger = Ledger(str(place.path), str(run / COPIES_DIRECTORY))
        self.given = ""  # the path that --start-from names or has named
        self.opened: Store | None = None
        self.launch = 0  # its number, once it has begun

    @property
    def store(self) -> Store:
        assert self.opened is not None
        return self.opened

    def open(self, continues: bool) -> None:
        """Collective over the keepers. Reads the ledger, and opens the store if it needs one."""
        own, mirror = self.ledger_file, self.ledger.mirror
        path = find_store(self.place) if self.options.checkpoints else Path(f"{own}.store/0")
        has_left_disk = self.disks.are_separate or os.path.isdir(path)
        if has_left_disk:
            self._open_store(path)
        self.ledger = Ledger.read(own, path / LEDGER_FILE, self.ledger, continues)
        if not has_left_disk and any(Launch(*each).disks > 1 for _, each in self.ledger.launches):
            self._open_store(path)
        if not os.path.isdir(self.ledger.mirror):
            self.ledger.mirror = mirror
        while self.ledger.partials:  # the unfinished copies of a killed launch
            shutil.rmtree(self.ledger.partials.pop(), ignore_errors=True)

    def _open_store(self, path: Path) -> None:
        keepers = self.directory.groups.connect(self.disks.keepers, NO_DEADLINE)
        self.opened = Store(path.resolve(), self.place, keepers, self.disks.rank)

    def write_ledger(self) -> None:
        """Raises OSError if the ledger cannot be written to the run directory."""
        if self.opened:
            with contextlib.suppress(OSError):
                self.ledger.write(self.store.path / LEDGER_FILE)
        self.ledger.write(self.ledger_file)

    def postdates_record(self, launch: int) -> bool:
        """Returns whether this disk's record of saves, if any, ends before that launch."""
        launches = (Launch(*each) for _, each in self.ledger.launches)
        recorded = max((each.number for each in launches if each.keeper == 0), default=0)
        return self.directory.disks.are_separate and launch > recorded

    def name_of(self, path: Path, root: str = "") -> str:
        return os.path.relpath(path, root + os.path.abspath(self.place.base))

    def path_of(self, name: str, root: str = "") -> Path:
        """Returns the path of a name on this host. It is below `root`, whatever the name is."""
        base = self.place.base
        if name.startswith(GIVEN):
            base, name = Path(self.given or GIVEN), "." + name.removeprefix(GIVEN)
        return Path(root + os.path.abspath(base / name))

    @property
    def given_name(self) -> str:
        path = Path(os.path.abspath(self.given))
        return self.name_of(path) if self.place.covers(path) else GIVEN

    def may_write(self, name: str, link: str = "") -> bool:
        """Returns whether this host's own command names a place that contains the file, or the
        target of a link in that place's directory."""
        path, given = self.path_of(name), self.given
        if link:
            is_inside = path.is_relative_to(os.path.abspath(self.place.base))
            return is_inside and self.place.covers(Path(os.path.normpath(path.parent / link)))
        return (
            self.place.covers(path) or bool(given) and path.is_relative_to(os.path.abspath(given))
        )

    def followed(self, name: str, root: str) -> str:
        """Returns the name behind any links, unless those lead out of the place."""
        if root or name.startswith(GIVEN):
            return name
        base, real = self.place.base.resolve(), self.path_of(name).resolve()
        return os.path.relpath(real, base) if real.is_relative_to(base) else name

    def holding(self, name: str, root: str = "") -> Json:
        """Describes a file for the catalog, without opening it."""
        path = self.path_of(name, root)
        role = STATE if STATE_SUFFIX.search(path.name) else TEXT
        file: Json = dict(name=name, role=LOG if is_log_or_media(path.name) else role)
        if path.is_symlink() and (target := self.followed(name, root)) != name:
            file.update(link=os.path.relpath(self.path_of(target), path.parent), role=TEXT)
        paths = dict(path=self.store.relative(path), root=self.store.relative(root))
        return dict(paths, file=file, reading=dict(is_listed=True))

    def links(self, listing: Listing) -> list[Json]:
        """Describes the links to checkpoints, such as `latest`."""
        paths = [*listing.links, *(each.path for each in listing.files if each.path.is_symlink())]
        found = (self.holding(self.name_of(each)) for each in paths)
        links = (each for each in found if "link" in each["file"])
        return [e for e in links if self.may_write(e["file"]["name"], e["file"]["link"])]

    def _read(self, name: str, root: str, progress: str) -> Json:
        """Describes a file with what its contents show. `progress` is that of its candidate."""
        holding, file = self.holding(name, root), File.at(self.path_of(name, root))
        held = contents.of(file)
        # torch.distributed.checkpoint pickles the names of its shards into this file.
        index = file.path.read_text("latin-1") if file.path.name == ".metadata" else ""
        holding["reading"].update(
            is_damaged=bool(held.damage),
            progress=progress_of(held.counters) or progress,
            shards=sorted(set(re.findall(r"__\d+_\d+\.distcp", index))),
        )
        if launch := self.ledger.launch_of_copy(file):
            holding["is_copy"], holding["file"]["launch"] = True, launch._asdict()
        return holding

    def _list(self, root: str, name: str, candidate: Candidate) -> tuple[Listed, list[Json]]:
        """Describes a candidate and its files, with the logs that the finder ignores."""
        assessed, real = assess(candidate, [], Record()), self.followed(name, root)
        paths = [each.path for each in (*candidate.files, *candidate.optimizer_files)]
        paths += filter(os.path.isfile, candidate.path.rglob("*"))
        inner = (Path(real, os.path.relpath(each, candidate.path)) for each in paths)
        names = sorted({os.path.normpath(each) for each in inner})
        seed = dict(keeper=self.disks.rank, root=self.store.relative(root), name=real)
        seed |= dict(is_directory=True) if candidate.is_directory else dict(files=names)
        counters = {k: v for k, v in assessed.counters.items() if not re.search("rank|shard", k)}
        is_state = assessed.grade > Grade.DOUBTFUL or assessed.damage or assessed.model
        matters = bool(is_state or POINTER_NAME.search(candidate.path.name))
        holdings = [self._read(each, root, progress_of(counters)) for each in names]
        return Listed(seed, candidate.modified_ns, counters, matters), holdings

    def record(self, found: Iterable[tuple[str, str, Candidate]]) -> dict[tuple[str, str], Listed]:
        """Records the candidates, each after its root and its name, and returns them by those."""
        self.store.ask("read_clocks", self.ledger.launch_times())
        saves, holdings = {}, self.links(Listing(self.place.base))
        for root, name, candidate in found:
            saves[root, name], own = self._list(root, name, candidate)
            holdings += own
        self.store.ask("refresh", [holdings, False])
        return saves

    def record_finished(self) -> bool:
        """Records the saves that the script has finished. Returns whether any file is new. It
        opens no file through Python, where that would count as a read of the script."""
        place = self.place
        self.store.ask("read_clocks", self.ledger.launch_times())
        with contextlib.suppress(OSError):  # the script may be removing files
            listing = Listing(place.base)
            sources = place.candidates() if place.is_pattern else [listing]
            paths = {file.path for each in sources for file in each.files}
            folders = {each.parent for each in paths if STATE_SUFFIX.search(each.name)}
            beside = (file for folder in folders for file in folder.glob("*"))
            paths.update(each for each in beside if place.covers(each) and each.is_file())
            names = {self.followed(self.name_of(each), "") for each in paths}
            holdings = [*map(self.holding, names), *self.links(listing)]
            return bool(self.store.ask("refresh", [holdings, True]))
        return True
