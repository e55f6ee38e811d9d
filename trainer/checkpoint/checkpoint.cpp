#include "trainer/checkpoint/checkpoint.h"

#include <filesystem>
#include <fstream>
#include <system_error>
#include <utility>

#include "core/error.h"
#include "trainer/checkpoint/checkpoint_folder.h"
#include "trainer/checkpoint/manifest.h"
#include "trainer/checkpoint/state_broadcast.h"
#include "trainer/checkpoint/state_file.h"

namespace lockstep::trainer {

namespace {

namespace fs = std::filesystem;

struct Failure {
  int rank = 0;
  std::string text;  ///< empty: none
};

/// Runs `work` on this rank; afterwards every rank knows the first failure.
template <class Work>
Failure first_failure(comm::Control& control, Work&& work) {
  std::string own;
  try {
    work();
  } catch (const std::exception& error) {
    own = error.what();
  }
  const std::vector<std::string> failures = control.gather(own);
  for (std::size_t rank = 0; rank < failures.size(); ++rank) {
    if (!failures[rank].empty()) return {static_cast<int>(rank), failures[rank]};
  }
  return {};
}

/// The same; every rank throws the failure.
template <class Work>
void all_or_none(comm::Control& control, Work&& work) {
  const Failure failure = first_failure(control, std::forward<Work>(work));
  if (failure.text.empty()) return;
  throw Error(Fault::checkpoint, "rank " + std::to_string(failure.rank) + ": " + failure.text,
              "free some disk space or make the run directory writable; older checkpoints are still intact");
}

/// This rank's files, and what the manifest says of them.
std::string write_own_files(const fs::path& aside, const Checkpoint& checkpoint, int rank) {
  std::vector<fs::path> files;
  const auto write = [&](const std::string& name, const StateMap& state) {
    files.push_back(aside / name);
    write_state_file(files.back().string(), state);
  };
  if (rank == 0) write(kSharedFile, checkpoint.shared);
  write(rank_file(rank), checkpoint.mine);
  return checksums_text(files);
}

/// Writes and publishes what is missing when every rank's files lie in `aside`.
void complete(const fs::path& directory, const fs::path& aside, const Checkpoint& checkpoint,
              const std::vector<std::string>& sums, const KeepRule& keep) {
  if (checkpoint.guard) std::ofstream(aside / kPeriodicMarker).flush();
  write_manifest(aside, checkpoint.step, checkpoint.fingerprint, sums);
  publish(directory, aside, checkpoint.step);
  prune(directory, keep, checkpoint.step);
}

/// What was added to a checkpoint after it was written.
StateMap read_later(const fs::path& place) {
  return fs::exists(place / kLater) ? read_state_file((place / kLater).string()) : StateMap();
}

/// What rank `rank` of `ranks` reads of the checkpoint in `place`, each file verified first: the shared state
/// on rank 0, and every `ranks`-th old rank's own.
Checkpoint read_part(const fs::path& place, int rank, int ranks) {
  const Manifest manifest = complete_manifest(place);
  const auto read = [&](const std::string& name) {
    verify_file(place, manifest, name);
    return read_state_file((place / name).string());
  };
  Checkpoint checkpoint;
  checkpoint.step = manifest.step;
  checkpoint.fingerprint = manifest.fingerprint;
  checkpoint.ranks = manifest.ranks;
  if (rank == 0) {
    checkpoint.shared = read_later(place);  // its keys hide equal ones
    checkpoint.shared.entries.merge(read(kSharedFile).entries);
  }
  for (int old = rank; old < manifest.ranks; old += ranks) checkpoint.parts.push_back(read(rank_file(old)));
  if (manifest.ranks == ranks) checkpoint.mine = checkpoint.parts.front();
  return checkpoint;
}

/// Throws unless there are no checkpoints at all.
void expect_none(const fs::path& directory, comm::Control& control, const std::vector<std::string>& notes) {
  if (control.maximum(static_cast<double>(notes.size())) == 0) return;
  throw Error(
      Fault::checkpoint,
      "no checkpoint in '" + directory.string() + "' is intact" + (notes.empty() ? "" : "; " + notes.front()),
      "start again without --resume in another run directory");
}

}  // namespace

std::string checkpoint_name(std::int64_t step) { return step < 0 ? "" : "checkpoints/" + step_name(step); }

std::string save_checkpoint(const std::string& run_directory, const Checkpoint& checkpoint,
                            const KeepRule& keep, comm::Control& control) {
  const fs::path directory = checkpoints_of(run_directory);
  const fs::path aside = directory / (kPartialPrefix + step_name(checkpoint.step));
  const bool first = control.rank() == 0;
  try {
    all_or_none(control, [&] {
      if (!first) return;
      remove_partial_checkpoints(directory);
      fs::create_directories(aside);
    });
    std::string own_sums;
    all_or_none(control, [&] { own_sums = write_own_files(aside, checkpoint, control.rank()); });
    const std::vector<std::string> sums = control.gather(own_sums);
    all_or_none(control, [&] {
      if (!first) return;
      complete(directory, aside, checkpoint, sums, keep);
    });
  } catch (...) {
    std::error_code ignored;
    if (first) fs::remove_all(aside, ignored);
    throw;
  }
  return checkpoint_name(checkpoint.step);
}

std::string save_checkpoint_alone(const std::string& run_directory, const Checkpoint& checkpoint,
                                  const KeepRule& keep, int rank, int ranks) {
  const fs::path directory = checkpoints_of(run_directory);
  const fs::path aside =
      directory / (kPartialPrefix + step_name(checkpoint.step) + "-" + std::to_string(rank));
  fs::create_directories(directory);
  const DirectoryLock lock(directory);
  if (is_intact(directory / step_name(checkpoint.step))) return checkpoint_name(checkpoint.step);
  try {
    fs::create_directories(aside);
    std::vector<std::string> sums{write_own_files(aside, checkpoint, 0)};
    for (int other = 1; other < ranks; ++other) {
      fs::copy_file(aside / rank_file(0), aside / rank_file(other));
      sums.push_back(checksums_text({aside / rank_file(other)}));
    }
    complete(directory, aside, checkpoint, sums, keep);
  } catch (...) {
    std::error_code ignored;
    fs::remove_all(aside, ignored);
    throw;
  }
  return checkpoint_name(checkpoint.step);
}

void keep_checkpoint(const std::string& run_directory, std::int64_t step, const KeepRule& keep) {
  const fs::path directory = checkpoints_of(run_directory);
  std::error_code ignored;
  fs::remove(directory / step_name(step) / kPeriodicMarker, ignored);
  prune(directory, keep, step);
}

void add_to_checkpoint(const std::string& run_directory, std::int64_t step, const StateMap& later) {
  const fs::path place = checkpoints_of(run_directory) / step_name(step);
  const fs::path aside = place / (kPartialPrefix + std::string(kLater));
  write_state_file(aside.string(), later);
  fs::rename(aside, place / kLater);
}

std::optional<Checkpoint> load_latest_checkpoint(const std::string& run_directory, comm::Control& control,
                                                 std::vector<std::string>& notes) {
  const fs::path directory = checkpoints_of(run_directory);
  const bool first = control.rank() == 0;
  all_or_none(control, [&] {
    if (first) restore_links(directory);
  });
  const std::vector<std::int64_t> steps = first ? steps_in(directory) : std::vector<std::int64_t>();
  for (std::size_t at = 0;; ++at) {
    const std::string name = control.broadcast(at < steps.size() ? step_name(steps[at]) : "");
    if (name.empty()) break;
    Checkpoint checkpoint;
    const Failure failure = first_failure(
        control, [&] { checkpoint = read_part(directory / name, control.rank(), control.size()); });
    if (failure.text.empty()) {
      checkpoint.shared = broadcast_state(std::move(checkpoint.shared), 0, control);
      if (checkpoint.ranks != control.size())
        notes.push_back("the checkpoint was written by " + std::to_string(checkpoint.ranks) +
                        " ranks, this run has " + std::to_string(control.size()));
      return checkpoint;
    }
    if (first) notes.push_back("skipped a checkpoint: " + failure.text);
  }
  expect_none(directory, control, notes);
  return std::nullopt;
}

StateMap state_of_rank(const Checkpoint& checkpoint, int old, comm::Control& control) {
  const int reader = old % control.size();
  const auto part = static_cast<std::size_t>(old / control.size());
  return broadcast_state(control.rank() == reader ? checkpoint.parts[part] : StateMap(), reader, control);
}

std::string shared_state_file(const std::string& path) {
  const fs::path place = resolve_checkpoint(path).directory;
  verify_file(place, complete_manifest(place), kSharedFile);
  return (place / kSharedFile).string();
}

StateMap read_shared_state(const std::string& path) { return read_state_file(shared_state_file(path)); }

}  // namespace lockstep::trainer
