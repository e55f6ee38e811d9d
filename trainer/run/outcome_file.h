// outcome.json in the run directory: how a run ended. Launchers report the codes of ranks that they killed;
// this file tells what happened. It says "running" from the start, so a run that was killed is known by that.
#pragma once

#include <optional>
#include <string>

#include "trainer/run/training.h"

namespace lockstep::trainer {

/// The claim on `directory` is this job's: its run begins, from the checkpoint that is there.
void open_outcome(const std::string& directory);
/// For rank 0, after the run came to an end.
void write_outcome(const std::string& directory, const Outcome& outcome, const Standing& at);
/// For every rank that an error reaches, while it is handled (in a catch clause). The first counts: what
/// follows on other ranks follows from it. `at` is empty where no step was begun, `directory`
/// where none was claimed.
void write_failure(const std::string& directory, const Standing& at) noexcept;

}  // namespace lockstep::trainer
