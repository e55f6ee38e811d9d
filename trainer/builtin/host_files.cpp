#include "trainer/builtin/host_files.h"

#include <spdlog/fmt/ranges.h>
#include <sys/stat.h>

#include <algorithm>
#include <cmath>

#include "core/config/yaml_text.h"
#include "core/random.h"
#include "core/system/host_name.h"
#include "core/system/output.h"
#include "core/text.h"
#include "data/schema/files/file_survey.h"
#include "data/schema/files/fingerprint.h"
#include "data/schema/open_samples.h"
#include "job/files/line_reader.h"
#include "job/files/run_file_names.h"

namespace lockstep::trainer {
namespace {

using Texts = std::vector<std::string>;

struct DataFile {
  std::string fingerprint;
  std::vector<std::size_t> holders = {};  ///< the hosts that have it; assign_readers() puts its reader first
};

/// The files of all hosts.
struct Holdings {
  std::vector<std::vector<int>> ranks;  ///< by host
  Texts names;                          ///< "n1 (rank 2)"
  std::map<std::string, DataFile> files;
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

/// Returns a hash that is equal on ranks that see the same files. All ranks call it, so it stats only a few.
std::int64_t view_of(const Texts& paths) {
  constexpr std::size_t kLooks = 64;
  std::string text = data::pack_records(paths);
  for (std::size_t i = 0; i < paths.size(); i += 1 + paths.size() / kLooks)
    if (struct stat found{}; ::stat(paths[i].c_str(), &found) == 0)
      text += fmt::format(" {} {} {} {}", found.st_ino, found.st_size, found.st_ctim.tv_sec,
                          found.st_ctim.tv_nsec);
  return static_cast<std::int64_t>(name_hash(text));
}

/// Collective. Of the ranks with the same view_of(), the first fills `fingerprints`. Returns, by rank, the
/// hash of the fingerprints of its view. `files` is the argument of fingerprint_of().
std::vector<std::int64_t> compare_contents(std::int64_t view, const Texts& paths, std::int64_t files,
                                           Texts& fingerprints, comm::Control& control) {
  const std::vector<std::int64_t> views = control.gather(view);
  const auto first_with = [&](std::int64_t each) { return std::ranges::find(views, each) - views.begin(); };
  if (first_with(view) == control.rank())
    for (const std::string& path : paths) fingerprints.push_back(data::fingerprint_of(path, files));
  auto hashes = control.gather(static_cast<std::int64_t>(name_hash(data::pack_records(fingerprints))));
  for (std::size_t rank = 0; rank < views.size(); ++rank)
    hashes[rank] = hashes.begin()[first_with(views[rank])];
  return hashes;
}

/// Collective. Ranks with the same `keys` form a host, whose first rank has the `fingerprints`.
Holdings holdings_of(const std::vector<std::int64_t>& keys, const Texts& paths, const Texts& fingerprints,
                     comm::Control& control) {
  Holdings all;
  std::map<std::int64_t, std::size_t> hosts;
  for (int rank = 0; rank < control.size(); ++rank) {
    const std::size_t host =
        hosts.try_emplace(keys[static_cast<std::size_t>(rank)], hosts.size()).first->second;
    all.ranks.resize(hosts.size());
    all.ranks[host].push_back(rank);
    if (rank == control.rank()) all.own = host;
  }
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

/// Returns this rank's place among the hosts, with a gather that yields the text of each host's first rank.
data::Hosts hosts_of(const Holdings& all, comm::Control& control) {
  const std::vector<int>& ranks = all.ranks[all.own];
  const auto index = static_cast<int>(std::ranges::find(ranks, control.rank()) - ranks.begin());
  return {all.own, index, static_cast<int>(ranks.size()),
          [&control, hosts = all.ranks, index](const std::string& text) {
            Texts texts = control.gather(index == 0 ? text : ""), first;
            for (const std::vector<int>& host : hosts)
              first.push_back(std::move(texts[static_cast<std::size_t>(host[0])]));
            return first;
          }};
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

/// Throws if a file of the `earlier` record has gone or changed. Returns a note if other ranks read it now.
std::string change_since(const Texts& earlier, const Holdings& all, const std::string& key) {
  std::string note;
  constexpr std::size_t kFieldsPerFile = 4;
  for (std::size_t i = 0; i + kFieldsPerFile <= earlier.size(); i += kFieldsPerFile) {
    const std::string &path = earlier[i], &fingerprint = earlier[i + 1], &ranks = earlier[i + 2],
                      &host_name = earlier[i + 3];
    const auto found = all.files.find(path);
    const bool is_gone = found == all.files.end();
    if (is_gone || found->second.fingerprint != fingerprint)
      throw Error(Fault::data,
                  fmt::format("the shard '{}', which this run read on {}, {}", path, host_name,
                              is_gone ? "is on none of the hosts" : "has changed"),
                  "restore the file or its host; to resume with other data, list the files in " + key);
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

HostFiles::HostFiles(const Config& config, comm::Control& control, const std::string& resumed)
    : config_(config) {
  if (!config.untracked().section("data").text("stage_in").empty()) return;  // all copy the files of rank 0
  for (const char* section : {"data", "eval"}) compare(section, control, resumed);
  if (shards("data") != nullptr) config_ = config_.with({"data.sharding=global"});
}

/// Collective. Compares the files of `section` among the ranks, and with the record in the run directory
/// `resumed`, if any. If they are shards, it restricts config_ to those that this host reads.
void HostFiles::compare(const std::string& section, comm::Control& control, const std::string& resumed) {
  const std::string key = section + ".files";
  const Options settings = config_.untracked().section("data");
  const Texts patterns = config_.untracked().section(section).texts("files");
  // The stored record has the patterns, the argument of fingerprint_of(), and record_of().
  const bool reads = control.rank() == 0 && !resumed.empty();
  const Texts stored = data::unpack_records(
      control.broadcast(reads ? read_small_file(resumed + "/" + kShardsFile + section) : ""));
  if (control.size() == 1 && stored.empty()) return;
  Texts paths, fingerprints;
  std::vector<double> matches;
  control.run_on_all([&] { matches = expand_present(patterns, data::glob_order_of(settings), paths); });
  const std::int64_t view = view_of(paths);
  if (!control.any(control.broadcast(std::to_string(view)) != std::to_string(view)) && stored.empty()) return;

  const std::string named = control.broadcast(data::pack_records(patterns));
  const bool continues = !stored.empty() && stored[0] == named;
  const auto files =
      continues ? std::stoll(stored[1]) : std::llround(control.maximum(static_cast<double>(paths.size())));
  const std::vector<std::int64_t> keys = compare_contents(view, paths, files, fingerprints, control);
  const bool are_copies = std::ranges::count(keys, keys[0]) == control.size();
  if (are_copies && stored.empty()) return;

  Holdings all = holdings_of(keys, paths, fingerprints, control);
  assign_readers(all);
  const bool same_setting = !control.any(named != data::pack_records(patterns));
  if (same_setting) control.sum(matches);
  YamlValue read;
  control.run_on_all([&] {
    if (continues) notes_.push_back(change_since(data::unpack_records(stored[2]), all, key));
    if (const auto none = std::ranges::find(matches, 0); same_setting && none != matches.end())
      throw Error(Fault::data,
                  "no host has a file '" + patterns[static_cast<std::size_t>(none - matches.begin())] + "'",
                  "check " + key);
    if (are_copies) return;
    if (!same_setting && settings.text("sharding") != "files")
      throw Error(
          Fault::data, "the ranks name different files in " + key + ", and their data differs",
          "copy the current files to every host; if each host has its own shard, set data.sharding=files");
    read = files_to_read(all, paths);
    if (read.items.empty() && section == "data")
      throw Error(Fault::data,
                  paths.empty()
                      ? "there is no file '" + join_texts(patterns, "' or '") + "' on " + all.names[all.own]
                      : "other hosts read all the files of " + all.names[all.own],
                  "give that host a shard of its own or a copy of all files, or leave it out");
  });
  records_[section] = data::pack_records({named, std::to_string(files), data::pack_records(record_of(all))});
  if (are_copies) return;
  config_ = config_.with({key + "=" + to_text(read)});
  shards_[section] = hosts_of(all, control);
  notes_.push_back(fmt::format("the {} files of {} are shards on {} hosts, each of which reads its own",
                               all.files.size(), key, all.ranks.size()));
}

void HostFiles::store(const std::string& run_directory) const {
  for (const auto& [section, record] : records_)
    if (const std::error_code failure =
            replace_file_durably(run_directory + "/" + kShardsFile + section, record))
      throw Error(Fault::checkpoint,
                  "cannot record the shards in '" + run_directory + "': " + failure.message());
}

}  // namespace lockstep::trainer
