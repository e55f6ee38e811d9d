#include "trainer/builtin/host_files.h"

#include <linux/magic.h>
#include <spdlog/fmt/ranges.h>
#include <sys/stat.h>
#include <sys/vfs.h>

#include <algorithm>
#include <chrono>
#include <cmath>
#include <filesystem>
#include <set>
#include <thread>

#include "core/config/yaml_text.h"
#include "core/random.h"
#include "core/system/host_clock.h"
#include "core/system/host_name.h"
#include "core/system/output.h"
#include "core/text.h"
#include "data/schema/files/file_survey.h"
#include "data/schema/files/fingerprint.h"
#include "data/schema/open_samples.h"
#include "job/files/line_reader.h"
#include "job/files/run_file_names.h"
#include "trainer/builtin/stage_in.h"
#include "trainer/setup/host_shards.h"
#include "trainer/setup/input_paths.h"

namespace lockstep::trainer {
namespace {

using Texts = std::vector<std::string>;

constexpr std::size_t kFieldsPerFile = 4;  ///< of record_of()

struct DataFile {
  std::string fingerprint;
  std::vector<std::size_t> holders = {};  ///< the hosts that have it; assign_readers() puts its reader first
};

/// The files of all hosts.
struct Holdings {
  std::vector<std::vector<int>> ranks;  ///< by host
  Texts names = {};                     ///< "n1 (rank 2)"
  std::map<std::string, DataFile> files = {};
  std::size_t own = 0;
};

/// Adds the files that this host has to `paths`. Returns 1 for each pattern that matches here, and else 0.
std::vector<double> expand_present(const Texts& patterns, data::GlobOrder order, Texts& paths) {
  std::vector<double> matches(patterns.size());
  for (std::size_t i = 0; i < patterns.size(); ++i) try {
      std::ranges::move(data::expand_globs({patterns[i]}, order), std::back_inserter(paths));
      matches[i] = 1;
    } catch (const Error& error) {
      if (!std::string_view(error.what()).starts_with("there is no file")) throw;
    }
  return matches;
}

/// Whether only this host can see the file. Hosts that were cloned from one image have equal inodes and
/// times.
bool is_on_local_disk(const std::string& path) {
  constexpr std::uint32_t kXfs = 0x58465342, kZfs = 0x2fc12fc1, kOverlay = 0x794c7630;
  constexpr std::uint32_t kLocal[] = {EXT4_SUPER_MAGIC, BTRFS_SUPER_MAGIC, TMPFS_MAGIC, kXfs, kZfs, kOverlay};
  struct statfs system {};
  return ::statfs(path.c_str(), &system) == 0 &&
         std::ranges::count(kLocal, static_cast<std::uint32_t>(system.f_type)) > 0;
}

/// Returns a hash that is equal on ranks that see the same files. All ranks call it, so it stats only a few.
std::int64_t view_of(const Texts& paths) {
  constexpr std::size_t kLooks = 64;
  std::string text = data::pack_records(paths);
  for (std::size_t i = 0; i < paths.size(); i += 1 + paths.size() / kLooks)
    if (struct stat found{}; ::stat(paths[i].c_str(), &found) == 0)
      text += fmt::format(" {} {} {} {} {}", found.st_ino, found.st_size, found.st_ctim.tv_sec,
                          found.st_ctim.tv_nsec, is_on_local_disk(paths[i]) ? this_host() : "");
  return static_cast<std::int64_t>(name_hash(text));
}

/// Collective. Of the ranks with the same `views`, the first fills `fingerprints`. Returns, by rank, the
/// hash of the fingerprints of its view. `files` is the argument of fingerprint_of().
std::vector<std::int64_t> compare_contents(const std::vector<std::int64_t>& views, const Texts& paths,
                                           std::int64_t files, Texts& fingerprints, comm::Control& control) {
  const auto first_with = [&](std::int64_t each) { return std::ranges::find(views, each) - views.begin(); };
  if (first_with(views.begin()[control.rank()]) == control.rank())
    for (const std::string& path : paths) fingerprints.push_back(data::fingerprint_of(path, files));
  auto hashes = control.gather(static_cast<std::int64_t>(name_hash(data::pack_records(fingerprints))));
  for (std::size_t rank = 0; rank < views.size(); ++rank)
    hashes[rank] = hashes.begin()[first_with(views[rank])];
  return hashes;
}

/// Collective. Ranks with the same `keys` form a host, whose first rank has the `fingerprints`.
Holdings holdings_of(const std::vector<std::int64_t>& keys, const Texts& paths, const Texts& fingerprints,
                     comm::Control& control) {
  Holdings all{.ranks = ranks_by_host(keys)};
  all.own = hosts_of(all.ranks, control).own;
  const std::string own =
      data::pack_records({this_host(), data::pack_records(paths), data::pack_records(fingerprints)});
  for (const std::vector<int>& ranks : all.ranks) {
    const Texts parts = data::unpack_records(control.broadcast(own, ranks.front()));
    const Texts listed = data::unpack_records(parts[1]), hashes = data::unpack_records(parts[2]);
    all.names.push_back(fmt::format("{} (rank {})", parts[0], ranks.front()));
    for (std::size_t i = 0; i < listed.size(); ++i) {
      DataFile& file = all.files.try_emplace(listed[i], DataFile{hashes[i]}).first->second;
      file.holders.push_back(all.names.size() - 1);
      if (file.fingerprint != hashes[i])
        throw comm::SharedError(Error(Fault::data,
                                      fmt::format("the data file '{}' differs between {} and {}", listed[i],
                                                  all.names[file.holders[0]], all.names.back()),
                                      "copy the current file to every host; if each host has its own shard, "
                                      "give the files different names"));
    }
  }
  return all;
}

/// Gives a file with several holders to the one that has the fewest files per rank.
void assign_readers(Holdings& all) {
  std::vector<double> load(all.ranks.size());
  for (const bool is_unique : {true, false})
    for (auto& [path, file] : all.files) {
      if ((file.holders.size() == 1) != is_unique) continue;
      std::ranges::stable_sort(file.holders, {}, [&](std::size_t host) { return load[host]; });
      load[file.holders[0]] += 1 / static_cast<double>(all.ranks[file.holders[0]].size());
    }
}

/// Returns those of this rank's `paths` that assign_readers() has given to its host, as a setting's value.
YamlValue files_to_read(const Holdings& all, const Texts& paths) {
  YamlValue read{YamlForm::list, {}};
  for (const std::string& path : paths) {
    if (!all.files.contains(path))
      throw Error(Fault::data, "the shard '" + path + "' has another name on " + all.names[all.own],
                  "give copies the same name");
    if (all.files.at(path).holders[0] == all.own) read.items.push_back({path, true});
  }
  return read;
}

/// Collective. The files that this rank must hash: the first rank of each of the `views` hashes those that
/// another view has too. Without `all`, every view has a copy of each file of rank 0, perhaps at another
/// path.
std::vector<CopyCheck::Copy> copies_of_view(const std::vector<std::int64_t>& views, const Texts& paths,
                                            const Holdings* all, comm::Control& control) {
  const Texts names =
      all != nullptr ? paths : data::unpack_records(control.broadcast(data::pack_records(paths)));
  const std::int64_t view = views.begin()[control.rank()];
  std::vector<CopyCheck::Copy> copies;
  if (std::ranges::find(views, view) - views.begin() != control.rank()) return copies;
  const auto is_other = [&](int rank) { return views.begin()[rank] != view; };
  const bool host_has_copies = all != nullptr ? std::ranges::any_of(all->ranks[all->own], is_other)
                                              : std::ranges::count(views, view) < control.size();
  for (std::size_t i = 0; i < paths.size(); ++i)
    if (host_has_copies || (all != nullptr && all->files.at(paths[i]).holders.size() > 1))
      copies.push_back({names[i], paths[i]});
  return copies;
}

/// Returns the files that this rank's host reads, and throws if the shards cannot be trained on.
YamlValue shards_to_read(const Holdings& all, const Texts& paths, const Texts& patterns, bool needs_some) {
  YamlValue read = files_to_read(all, paths);
  if (!read.items.empty() || !needs_some) return read;
  throw Error(Fault::data,
              paths.empty()
                  ? "there is no file '" + join_texts(patterns, "' or '") + "' on " + all.names[all.own]
                  : "other hosts read all the files of " + all.names[all.own],
              "give that host a shard of its own or a copy of all files, or leave it out");
}

/// Four texts per file: its path, its fingerprint, the ranks that read it, and their host.
Texts record_of(const Holdings& all) {
  Texts record;
  for (const auto& [path, file] : all.files)
    record.insert(record.end(),
                  {path, file.fingerprint, fmt::format("{}", fmt::join(all.ranks[file.holders[0]], ",")),
                   all.names[file.holders[0]]});
  return record;
}

std::string missing_shard_hint(EarlierRun::Use use, const std::string& key) {
  if (use == EarlierRun::Use::predicts)
    return "pass the run directory instead of the config, without --set " + key;
  if (use == EarlierRun::Use::evaluates)
    return "evaluate the run on all hosts, with a copy of its checkpoints on each; or name the files to "
           "evaluate "
           "with --set eval.files=FILES";
  return "restore the file or its host; to resume with other data, list the files in " + key;
}

/// Throws if a file of the `earlier` record has gone or changed. Returns a note if other ranks read it now.
std::string change_since(const Texts& earlier, const Holdings& all, const std::string& hint) {
  std::string note;
  for (std::size_t i = 0; i + kFieldsPerFile <= earlier.size(); i += kFieldsPerFile) {
    const std::string &path = earlier[i], &fingerprint = earlier[i + 1], &ranks = earlier[i + 2],
                      &host_name = earlier[i + 3];
    const auto found = all.files.find(path);
    const bool is_gone = found == all.files.end();
    if (is_gone || found->second.fingerprint != fingerprint)
      throw Error(Fault::data,
                  fmt::format("the shard '{}', which this run read on {}, {}", path, host_name,
                              is_gone ? "is on none of the hosts" : "has changed"),
                  hint);
    const std::size_t host = found->second.holders[0];
    if (const std::string now = fmt::format("{}", fmt::join(all.ranks[host], ","));
        note.empty() && now != ranks)
      note = fmt::format(
          "the hosts have changed, so the current epoch may repeat or skip samples: '{}' was read by rank(s) "
          "{}, and now by rank(s) {}",
          path, ranks, now);
  }
  return note;
}

}  // namespace

HostFiles::HostFiles(const Config& config, comm::Control& control, EarlierRun run)
    : config_(config), control_(control), run_(std::move(run)) {
  if (stages_files_of_rank_zero()) return;
  for (const char* section : {"data", "eval"}) compare(section);
  if (shards("data") != nullptr) config_ = config_.with({"data.sharding=global"});
  if (!shards_.empty()) reject_shards_in_study();
  if (control.any(!copies_.empty())) copy_check_.emplace(std::move(copies_));
}

/// Collective. What store() has written for the earlier run: its patterns, the argument of fingerprint_of(),
/// and record_of(). Its paths follow those of the run's config if they were relocated (input_paths.h).
Texts HostFiles::stored_record(const std::string& section) const {
  const bool reads =
      control_.rank() == 0 && !run_.directory.empty() && (run_.needs_training_files || section != "data");
  Texts record =
      data::unpack_records(reads ? read_small_file(run_.directory + "/" + kShardsFile + section) : "");
  const Texts patterns = config_.untracked().section(section).texts("files");
  const std::string file = run_.directory + "/" + kConfigFile;
  const bool has_others = !record.empty() && record[0] != data::pack_records(patterns);
  for (const std::string& directory : has_others ? input_directories(file, read_small_file(file)) : Texts()) {
    Texts moved = data::unpack_records(record[0]), files = data::unpack_records(record[2]);
    for (std::string& pattern : moved) pattern = relocated_input(directory, pattern);
    if (moved != patterns) continue;
    for (std::size_t i = 0; i < files.size(); i += kFieldsPerFile)
      files[i] = (std::filesystem::path(directory) / files[i]).string();
    record = {data::pack_records(moved), record[1], data::pack_records(files)};
    break;
  }
  return data::unpack_records(control_.broadcast(data::pack_records(record)));
}

/// Collective. Whether stage-in gives all ranks the files of rank 0, which it does if those are all there
/// are.
bool HostFiles::stages_files_of_rank_zero() const {
  const Config settings = config_.untracked();
  if (run_.use != EarlierRun::Use::trains || !stages_copies(settings)) return false;
  bool has_more = false;
  for (const char* section : {"data", "eval"}) {
    Texts paths;
    control_.run_on_all([&] {
      expand_present(settings.section(section).texts("files"), data::GlobOrder::alphabetical, paths);
    });
    const Texts first = data::unpack_records(control_.broadcast(data::pack_records(paths)));
    const bool had_shards = !stored_record(section).empty();
    has_more =
        has_more || had_shards ||
        !std::ranges::includes(std::set(first.begin(), first.end()), std::set(paths.begin(), paths.end()));
  }
  return !control_.any(has_more);
}

/// Collective. Compares the files of `section` among the ranks, and with the record of the earlier run, if
/// any. If they are shards, it restricts config_ to those that this host reads.
void HostFiles::compare(const std::string& section) {
  const std::string key = section + ".files";
  const Options settings = config_.untracked().section("data");
  const Texts patterns = config_.untracked().section(section).texts("files"), stored = stored_record(section);
  if (control_.size() == 1 && stored.empty()) return;
  Texts paths, fingerprints;
  std::vector<double> matches;
  control_.run_on_all([&] { matches = expand_present(patterns, data::glob_order_of(settings), paths); });
  const std::vector<std::int64_t> views = control_.gather(view_of(paths));
  if (std::ranges::count(views, views[0]) == control_.size() && stored.empty()) return;

  const std::string named = control_.broadcast(data::pack_records(patterns));
  const bool continues = !stored.empty() && stored[0] == named;
  const auto files =
      continues ? std::stoll(stored[1]) : std::llround(control_.maximum(static_cast<double>(paths.size())));
  const std::vector<std::int64_t> keys = compare_contents(views, paths, files, fingerprints, control_);
  const bool are_copies = std::ranges::count(keys, keys[0]) == control_.size();
  if (are_copies)
    std::ranges::move(copies_of_view(views, paths, nullptr, control_), std::back_inserter(copies_));
  if (are_copies && stored.empty()) return;

  Holdings all = holdings_of(keys, paths, fingerprints, control_);
  assign_readers(all);
  const bool same_setting = !control_.any(named != data::pack_records(patterns));
  if (same_setting) control_.sum(matches);
  YamlValue read;
  control_.run_on_all([&] {
    if (continues)
      notes_.push_back(change_since(data::unpack_records(stored[2]), all, missing_shard_hint(run_.use, key)));
    if (const auto none = std::ranges::find(matches, 0); same_setting && none != matches.end())
      throw Error(Fault::data,
                  "no host has a file '" + patterns[static_cast<std::size_t>(none - matches.begin())] + "'",
                  "check " + key);
    if (are_copies) return;
    if (!same_setting && settings.text("sharding") != "files")
      throw Error(
          Fault::data, "the ranks name different files in " + key + ", and their data differs",
          "copy the current files to every host; if each host has its own shard, set data.sharding=files");
    read = shards_to_read(all, paths, patterns, section == "data");
  });
  records_[section] = data::pack_records({named, std::to_string(files), data::pack_records(record_of(all))});
  if (are_copies) return;
  std::ranges::move(copies_of_view(views, paths, &all, control_), std::back_inserter(copies_));
  config_ = config_.with({key + "=" + to_text(read)});
  shards_[section] = hosts_of(all.ranks, control_);
  notes_.push_back(fmt::format("the {} files of {} are shards on {} hosts, each of which reads its own",
                               all.files.size(), key, all.ranks.size()));
}

std::optional<std::int64_t> HostFiles::holding() const {
  std::optional<std::int64_t> number;
  for (const auto& [section, hosts] : shards_)
    number = number.value_or(0) * control_.size() + static_cast<std::int64_t>(hosts.own);
  return number;
}

void HostFiles::run_on_hosts(const std::function<void()>& work) const {
  shards_.empty() ? work() : trainer::run_on_hosts(control_, work);
}

bool HostFiles::has_compared_copies(double patience_s) {
  constexpr std::chrono::milliseconds kPollEvery{20};
  const double end_s = now_s() + patience_s;
  while (copy_check_ && !copy_check_->finished(control_)) {
    if (patience_s == 0 || control_.any(now_s() > end_s)) return false;
    std::this_thread::sleep_for(kPollEvery);
  }
  return true;
}

void HostFiles::store(const std::string& run_directory) const {
  for (const auto& [section, record] : records_)
    if (const std::error_code failure =
            replace_file_durably(run_directory + "/" + kShardsFile + section, record))
      throw Error(Fault::checkpoint,
                  "cannot record the shards in '" + run_directory + "': " + failure.message());
}

}  // namespace lockstep::trainer
