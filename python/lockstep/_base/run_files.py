"""The names of the files in a run directory. docs/reference/run-files.md describes their contents.

The names that C++ uses too are equal to those in job/files/run_file_names.h.
_launch.py also runs this file in a Python that is too old for the package, so it imports nothing.
"""

CONFIG_FILE = "config.yaml"
METRICS_FILE = "metrics.jsonl"
SUMMARY_FILE = "summary.json"
STATUS_FILE = "status.json"
OUTCOME_FILE = "outcome.json"
SCRIPT_FILE = "script.json"  # each launch of a script begins by writing its command there
FLIGHT_RECORDS_DIRECTORY = "flight-records"

# These files connect one launch of a script with the next.
SAVES_FILE = ".saves.json"
LEDGER_FILE = ".copies.json"
COPIES_DIRECTORY = ".copies"  # for files from other hosts that cannot have their own path
STORES_DIRECTORY = ".lockstep-saves"  # beside the checkpoints, with the user's ID after it
START_FILE = ".start.json"
OUTER_STATE_FILE = ".outer-state"  # that of a synchronisation rule at the last stop
COMPRESSORS_FILE = ".compressors.json"  # those that compress.name=auto has selected
STOPPED_COMPRESSORS_FILE = ".stopped-compressors.json"  # that file after a graceful stop
COMPRESSOR_STATE_FILE = ".compressor-state-{}"  # that of a rank's own compressor at the last stop
TOTALS_FILE = ".totals.json"  # the bytes of all launches so far
ATTACHED_RUN_PREFIX = "ranks-"  # the run directory of ranks that the script has started itself
REPEATED_FILE = ".repeated"  # a Slurm job gives up if it exists

# These files hold the code of a run, as it was submitted.
SUBMISSION_FILE = ".submission.yaml"
SUBMITTED_CODE_FILE = ".submission.code"
CODE_DIRECTORY = "torch-code"
CODE_FILE = "code.json"
PATCH_FILE = "code.patch"
PACKAGES_FILE = "packages.json"


def rank_log_name(rank: int) -> str:
    return "rank-%d.log" % rank
