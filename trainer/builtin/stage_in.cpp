#include "trainer/builtin/stage_in.h"

#include <chrono>
#include <filesystem>
#include <map>
#include <utility>
#include <vector>

#include <spdlog/fmt/fmt.h>

#include "comm/patience.h"
#include "comm/worlds.h"
#include "core/config/yaml_text.h"
#include "data/hdf5/hdf5_file.h"
#include "data/hdf5/self_contained.h"
#include "data/schema/open_samples.h"
#include "job/files/file_broadcast.h"

namespace lockstep::trainer {

namespace {

namespace fs = std::filesystem;

/// Returns the listing of the data files, in the format of read_sources(). Rank 0 calls it.
std::string find_sources(const Options& section, data::GlobOrder order) {
  std::string found;
  for (const std::string& path : data::expand_globs(section.texts("files"), order)) {
    if (const std::string object = data::find_external_object(path); !object.empty())
      throw Error(Fault::data,
                  "data.stage_in cannot copy '" + path + "': its " + object + " is stored in another file",
                  "remove data.stage_in, or store the data in a self-contained file");
    found += std::to_string(fs::file_size(path)) + " " + path + '\0';
  }
  return found;
}

std::vector<ScratchFiles::File> copies_of(const std::vector<SourceFile>& sources) {
  std::vector<ScratchFiles::File> files;
  for (const SourceFile& source : sources)
    files.push_back({fs::path(source.path).filename().string(), source.bytes});
  return files;
}

/// The distinct files to copy, and for each setting the positions of its files among them.
struct StagedFiles {
  std::vector<SourceFile> sources;
  std::map<std::string, std::vector<std::size_t>> by_setting;
};

/// Collective.
StagedFiles list_staged_files(const Config& config, comm::Control& control) {
  const data::GlobOrder order = data::glob_order_of(config.section("data"));
  StagedFiles staged;
  std::map<std::string, std::size_t> positions;
  for (const std::string section : {"data", "eval"}) {
    const std::string found =
        control.broadcast(control.rank() == 0 ? find_sources(config.section(section), order) : "");
    for (const SourceFile& source : read_sources(found)) {
      const auto [position, fresh] = positions.try_emplace(source.path, staged.sources.size());
      if (fresh) staged.sources.push_back(source);
      staged.by_setting[section + ".files"].push_back(position->second);
    }
  }
  return staged;
}

/// Whether readers will close some of the files and reopen them by name.
bool are_reopened(const StagedFiles& staged) {
  constexpr std::size_t kOtherFiles = 32;  // checkpoints and weights
  std::size_t opened = kOtherFiles;
  for (const auto& [key, files] : staged.by_setting) opened += 2 * files.size();  // once per split
  return opened > data::max_open_hdf5_files();
}

}  // namespace

bool stages_copies(const Config& config) {
  const Options settings = config.section("data");
  return !settings.text("stage_in").empty() && !settings.boolean("scatter");
}

StageIn::StageIn(const Config& config, comm::World& world, std::optional<std::int64_t> holding)
    : config_(config) {
  if (!stages_copies(config)) return;
  const std::string place = config.section("data").text("stage_in");
  const auto began = std::chrono::steady_clock::now();
  const double deadline_s = config.section("run").real("deadline_s");
  const std::shared_ptr<const comm::Schedule> schedule =
      comm::schedules().create("recursive_doubling", Options());
  // A host with a small shard waits for the others. A rank that dies is still noticed, by the heartbeat.
  auto transport = world.transport(holding ? comm::Deadline::kForever_s : deadline_s);
  const comm::Topology topology = transport->topology();
  control_.emplace(comm::make_collectives(std::move(transport), schedule));
  std::vector<int> readers = topology.ranks_of(topology.node_of(world.rank()));
  if (holding) {
    const std::vector<std::int64_t> holdings = control_->gather(*holding);
    std::erase_if(readers, [&](int rank) { return holdings.begin()[rank] != *holding; });
  }
  comm::Control node(control_->collectives().among(readers));
  const StagedFiles staged = list_staged_files(config, holding ? node : *control_);
  const std::vector<SourceFile>& sources = staged.sources;
  const bool on_demand = config.section("data").integer("sample_axes") == 0;
  keeps_names_ = control_->maximum(on_demand || are_reopened(staged) ? 1.0 : 0.0) > 0;
  const std::vector<ScratchFiles::File> files = copies_of(sources);
  if (node.rank() == 0)
    copies_ = std::make_unique<ScratchFiles>(
        place, files, keeps_names_ ? ScratchFiles::Names::kept : ScratchFiles::Names::lent);
  if (!holding)
    bytes_read_ = broadcast_files(sources, copies_.get(), world, deadline_s).bytes_read;
  else if (copies_)
    bytes_read_ = broadcast_files(sources, copies_.get(), *comm::make_self_world(), deadline_s).bytes_read;
  const std::string folder = node.broadcast(copies_ ? copies_->link_files() : "");
  control_->barrier();
  for (const auto& [key, positions] : staged.by_setting) {
    YamlValue paths{YamlForm::list, {}};
    for (const std::size_t file : positions)
      paths.items.push_back({ScratchFiles::path_in(folder, file, files[file].name), true});
    config_ = Config::parse(config_.resolved(), "the config", {key + "=" + to_text(paths)}, config_.schema());
  }
  const std::chrono::duration<double> took = std::chrono::steady_clock::now() - began;
  text_ = holding ? fmt::format("each host has copied its shard to {} in {:.1f} s", place, took.count())
                  : stage_in_text(sources, place, topology.nodes(), took.count());
}

void StageIn::release() {
  if (!control_) return;
  control_->barrier();
  if (!keeps_names_) copies_.reset();
  control_.reset();
}

}  // namespace lockstep::trainer
