#include "trainer/checkpoint/checkpoint.h"

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <functional>
#include <set>
#include <span>
#include <string_view>
#include <system_error>
#include <utility>

#include "core/error.h"
#include "core/system/output.h"
#include "job/files/disk_space.h"
#include "job/files/manifest.h"
#include "job/files/run_file_names.h"
#include "trainer/checkpoint/checkpoint_folder.h"
#include "trainer/checkpoint/partial_files.h"
#include "trainer/checkpoint/state_broadcast.h"
#include "trainer/checkpoint/state_file.h"

namespace lockstep::trainer {

namespace {

namespace fs = std::filesystem;

/// Runs `work`. If it throws and the file system of `directory` is full, the error says so.
void naming_full_disk(const fs::path& directory, const std::function<void()>& work) {
  try {
    work();
  } catch (const std::exception& error) {
    const std::string disk = full_disk_text(directory, disk_error_in(error.what()));
    if (disk.empty()) throw;
    throw Error(Fault::checkpoint, error.what() + ("; " + disk), "free some space there");
  }
}

/// Collective. If `work` in `directory` throws on any rank, all ranks throw Fault::checkpoint.
void all_or_none(comm::Control& control, const fs::path& directory, const std::function<void()>& work) {
  const auto failure = control.try_on_all([&] { naming_full_disk(directory, work); });
  if (!failure) return;
  throw Error(Fault::checkpoint, failure->origin() + ": " + failure->what(),
              "free some disk space or make the run directory writable; older checkpoints are still intact");
}

/// Collective. All ranks throw Fault::checkpoint if the `failure` of a copy is not empty on any of them.
void require_copied(comm::Control& control, const fs::path& directory, const std::string& failure) {
  all_or_none(control, directory, [&] {
    if (!failure.empty()) throw Error(Fault::checkpoint, failure);
  });
}

std::string_view entry_contents(const StateEntry& entry) {
  const std::span<const std::byte> bytes = entry.borrowed.empty() ? entry.bytes : entry.borrowed;
  return {reinterpret_cast<const char*>(bytes.data()), bytes.size()};
}

bool equal_states(const StateMap& left, const StateMap& right) {
  return std::ranges::equal(left.entries, right.entries, [](const auto& a, const auto& b) {
    return a.first == b.first && a.second.dtype == b.second.dtype && a.second.shape == b.second.shape &&
           entry_contents(a.second) == entry_contents(b.second);
  });
}

/// Collective. The lowest rank with the most common state, judging by hashes; -1 if all states differ.
int rank_with_common_state(const StateMap& own, comm::Control& control) {
  if (control.size() == 1) return -1;
  const std::hash<std::string_view> hash_of;
  std::size_t hash = 0;
  for (const auto& [key, entry] : own.entries) hash += hash_of(key) ^ hash_of(entry_contents(entry));
  const auto sent = static_cast<std::int64_t>(hash);
  const std::vector<std::int64_t> copies = control.gather(std::ranges::count(control.gather(sent), sent));
  const auto most = std::ranges::max_element(copies);
  return *most > 1 ? static_cast<int>(most - copies.begin()) : -1;
}

/// Removes `path`, if any, when the result is destroyed.
std::shared_ptr<void> removed_with_owner(const fs::path& path) {
  return {nullptr, [path](void* /*unused*/) {
            std::error_code ignored;
            fs::remove_all(path, ignored);
          }};
}

FileSum write_summed(const fs::path& file, const StateMap& state) {
  write_state_file(file.string(), state);
  return sum_file(file.string());
}

/// Collective. Writes the state files. Returns the sums of the ranks' files, and completes rank 0's
/// `manifest`.
std::vector<FileSum> write_states(const fs::path& aside, const Checkpoint& checkpoint, Manifest& manifest,
                                  comm::Control& control, const Disks& disks) {
  const int rank = control.rank(), common = rank_with_common_state(checkpoint.mine, control);
  manifest.default_rank = common;
  const bool has_common =
      common >= 0 &&
      equal_states(checkpoint.mine,
                   broadcast_state(rank == common ? checkpoint.mine : StateMap(), common, control));
  const fs::path run = aside.parent_path().parent_path();
  const fs::path file = disks.is_remote ? run / partial_name(rank_file(rank)) : aside / rank_file(rank);
  const auto unsent = removed_with_owner(disks.is_remote ? file : "");
  FileSum own;
  all_or_none(control, aside.parent_path(), [&] {
    if (rank == 0) manifest.files[kSharedFile] = write_summed(aside / kSharedFile, checkpoint.shared);
    if (rank == common || !has_common) own = write_summed(file, checkpoint.mine);
  });
  if (disks.are_separate) {
    const auto place_of = [&](int sender) { return aside / rank_file(sender); };
    require_copied(control, run, collect_files(disks, file, place_of, control));
    all_or_none(control, run, [&] {
      if (rank != 0) return;
      for (const fs::path& each : fs::directory_iterator(aside)) sync_path(each, Fault::checkpoint);
    });
  }
  const std::vector<std::int64_t> bytes = control.gather(own.bytes), crcs = control.gather(own.crc);
  std::vector<FileSum> sums(bytes.size());
  for (std::size_t i = 0; i < sums.size(); ++i) sums[i] = {bytes[i], static_cast<std::uint32_t>(crcs[i])};
  return sums;
}

/// Publishes a checkpoint whose state files are all in `aside`.
void complete(const fs::path& aside, const Checkpoint& checkpoint, const Manifest& manifest,
              const std::vector<FileSum>& rank_sums, ExistingCheckpoint existing) {
  if (checkpoint.periodic) std::ofstream(aside / kPeriodicMarker).flush();
  write_manifest(aside, manifest, rank_sums);
  if (!fs::exists(aside / kSharedFile))
    throw Error(Fault::checkpoint, "'" + aside.string() + "' was removed while it was being written",
                "check that no other job uses the run directory");
  publish(aside.parent_path(), aside, checkpoint.step, existing);
}

/// What was added to a checkpoint after it was written.
StateMap read_later(const fs::path& place) {
  return fs::exists(place / kLater) ? read_state_file((place / kLater).string()) : StateMap();
}

/// Collective. Rank 0 parses the manifest, and the others receive it as flat arrays. Returns the sums by
/// rank.
std::vector<FileSum> share_manifest(const Manifest& manifest, Checkpoint& checkpoint,
                                    comm::Control& control) {
  checkpoint.step = std::stoll(control.broadcast(std::to_string(manifest.step)));
  checkpoint.fingerprint = control.broadcast(manifest.fingerprint);
  std::vector<FileSum> sums;
  for (int old = 0; old < manifest.ranks; ++old) {
    checkpoint.writers.push_back(manifest.writer_of(old));
    sums.push_back(manifest.files.at(rank_file(checkpoint.writers.back())));
  }
  const auto share = [&]<class T>(std::vector<T>& values) {
    const auto* first = reinterpret_cast<const char*>(values.data());
    const std::string bytes = control.broadcast(std::string(first, first + values.size() * sizeof(T)));
    values.resize(bytes.size() / sizeof(T));
    bytes.copy(reinterpret_cast<char*>(values.data()), bytes.size());
  };
  share(checkpoint.writers);
  share(sums);
  checkpoint.ranks = static_cast<int>(sums.size());
  return sums;
}

/// Collective. Gives each remote disk a temporary copy of the checkpoint's state files. Any rank may need any
/// of them, if the ranks or their shards have changed.
void copy_to_remote_disks(Checkpoint& checkpoint, const Disks& disks, comm::Control& control) {
  const fs::path place = checkpoint.directory, run = place.parent_path().parent_path();
  const fs::path copy = run / control.broadcast(partial_name(step_name(checkpoint.step)));
  if (disks.is_remote) checkpoint.directory = copy;
  all_or_none(control, run, [&] {
    if (!disks.leads_remote) return;
    checkpoint.copy = removed_with_owner(copy);
    fs::create_directories(copy);
    remove_partial_checkpoints(copy);
  });
  std::set<std::string> names{kSharedFile};
  for (const int writer : checkpoint.writers) names.insert(rank_file(writer));
  require_copied(control, run, spread_files(disks, names, place, copy, control));
}

/// Collective. Verifies and reads the checkpoint in `place`. Returns what is wrong with it, if anything.
std::string read_checkpoint(const fs::path& place, const StateFilter& wanted, Checkpoint& checkpoint,
                            comm::Control& control, const Disks& disks) {
  const int rank = control.rank();
  Manifest manifest;
  auto failure = control.try_on_all([&] {
    if (rank == 0) manifest = complete_manifest(place);
    if (!disks.are_separate) return;
    for (const auto& [name, sum] : manifest.files) verify_file(place / name, sum);
  });
  if (failure) return failure->what();
  const std::vector<FileSum> sums = share_manifest(manifest, checkpoint, control);
  checkpoint.directory = fs::absolute(place).string();
  if (disks.are_separate) copy_to_remote_disks(checkpoint, disks, control);
  const auto writer_of = [&](int old) { return checkpoint.writers[static_cast<std::size_t>(old)]; };
  const bool same_ranks = checkpoint.ranks == control.size();
  failure = control.try_on_all([&] {
    if (rank == 0) {
      verify_file(place, manifest, kSharedFile);
      checkpoint.shared = read_later(place);  // its keys hide equal ones
      checkpoint.shared.entries.merge(read_state_file((place / kSharedFile).string(), wanted).entries);
    }
    for (int old = rank; old < checkpoint.ranks; old += control.size())
      if (writer_of(old) == old)
        verify_file(file_of_rank(checkpoint, old), sums[static_cast<std::size_t>(old)]);
    if (same_ranks && writer_of(rank) == rank)
      checkpoint.mine = read_state_file(file_of_rank(checkpoint, rank), wanted);
  });
  if (failure) return failure->what();
  checkpoint.shared = broadcast_state(std::move(checkpoint.shared), 0, control);
  const int common = static_cast<int>(control.maximum(manifest.default_rank));
  if (!same_ranks || common < 0) return {};
  StateMap state = broadcast_state(rank == common ? std::move(checkpoint.mine) : StateMap(), common, control);
  if (writer_of(rank) == common) checkpoint.mine = std::move(state);
  return {};
}

/// Throws unless there are no checkpoints at all.
void expect_none(const fs::path& directory, comm::Control& control, const std::vector<std::string>& notes) {
  if (!control.any(!notes.empty())) return;
  throw Error(
      Fault::checkpoint,
      "no checkpoint in '" + directory.string() + "' is intact" + (notes.empty() ? "" : "; " + notes.front()),
      "start again without --resume in another run directory");
}

}  // namespace

std::string save_checkpoint(const std::string& run_directory, const Checkpoint& checkpoint,
                            const KeepRule& keep, comm::Control& control, const Disks& disks) {
  const fs::path directory = checkpoints_of(run_directory);
  const fs::path aside = directory / control.broadcast(partial_name(step_name(checkpoint.step)));
  const bool first = control.rank() == 0;
  try {
    all_or_none(control, directory, [&] {
      if (!first) return;
      std::error_code full_disk;
      fs::create_directories(aside, full_disk);
      remove_partial_checkpoints(aside);
      fs::create_directories(aside);
    });
    Manifest manifest{checkpoint.step, control.size(), checkpoint.fingerprint, {}};
    const std::vector<FileSum> sums = write_states(aside, checkpoint, manifest, control, disks);
    all_or_none(control, directory, [&] {
      if (!first) return;
      complete(aside, checkpoint, manifest, sums, ExistingCheckpoint::replace);
      if (advance_latest(directory, checkpoint.step)) prune(directory, keep, checkpoint.step);
    });
  } catch (...) {
    if (first) remove_atomically(aside);
    throw;
  }
  return checkpoint_name(checkpoint.step);
}

std::string save_checkpoint_alone(const std::string& run_directory, const Checkpoint& checkpoint,
                                  const KeepRule& keep, int rank, int ranks) {
  const fs::path directory = checkpoints_of(run_directory);
  const fs::path aside = directory / partial_name(step_name(checkpoint.step) + "-" + std::to_string(rank));
  fs::create_directories(directory);
  try {
    naming_full_disk(directory, [&] {
      if (is_intact(directory / step_name(checkpoint.step))) return;
      fs::create_directory(aside);
      Manifest manifest{checkpoint.step, ranks, checkpoint.fingerprint, {}, 0};
      manifest.files[kSharedFile] = write_summed(aside / kSharedFile, checkpoint.shared);
      complete(aside, checkpoint, manifest, {write_summed(aside / rank_file(0), checkpoint.mine)},
               ExistingCheckpoint::keep);
    });
  } catch (...) {
    remove_atomically(aside);
    throw;
  }
  if (advance_latest(directory, checkpoint.step)) prune(directory, keep, checkpoint.step);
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
                                                 std::vector<std::string>& notes, const StateFilter& wanted,
                                                 const Disks& disks) {
  const fs::path directory = checkpoints_of(run_directory);
  const bool first = control.rank() == 0;
  all_or_none(control, directory, [&] {
    if (first) restore_links(directory);
  });
  const std::vector<std::int64_t> steps = first ? steps_in(directory) : std::vector<std::int64_t>();
  for (std::size_t at = 0;; ++at) {
    const std::string name = control.broadcast(at < steps.size() ? step_name(steps[at]) : "");
    if (name.empty()) break;
    Checkpoint checkpoint;
    const std::string damage = read_checkpoint(directory / name, wanted, checkpoint, control, disks);
    if (damage.empty()) {
      if (checkpoint.ranks != control.size())
        notes.push_back("the checkpoint was written by " + std::to_string(checkpoint.ranks) +
                        " ranks, this run has " + std::to_string(control.size()));
      return checkpoint;
    }
    if (first) notes.push_back("skipped a checkpoint: " + damage);
  }
  expect_none(directory, control, notes);
  return std::nullopt;
}

std::string file_of_rank(const Checkpoint& checkpoint, int old) {
  return checkpoint.directory + "/" + rank_file(checkpoint.writers[static_cast<std::size_t>(old)]);
}

StateMap state_of_rank(const Checkpoint& checkpoint, int old, comm::Control& control) {
  const int reader = old % control.size();
  return broadcast_state(
      control.rank() == reader ? read_state_file(file_of_rank(checkpoint, old)) : StateMap(), reader,
      control);
}

std::string shared_state_file(const std::string& path) {
  const fs::path place = resolve_checkpoint(path).directory;
  verify_file(place, complete_manifest(place), kSharedFile);
  return (place / kSharedFile).string();
}

}  // namespace lockstep::trainer
