#include "analysis/doctor/input.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cerrno>
#include <cstddef>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <iterator>
#include <optional>

#include "analysis/bench/bench_rig.h"
#include "analysis/doctor/gpus.h"
#include "core/device/memory.h"
#include "core/system/host_clock.h"
#include "core/system/path_text.h"
#include "data/hdf5/hdf5_file.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/builtin/generated_data.h"
#include "trainer/builtin/graph_replica.h"
#include "trainer/builtin/host_files.h"
#include "trainer/builtin/training_data.h"
#include "trainer/builtin/workload.h"
#include "trainer/recipe/recipe.h"
#include "trainer/setup/host_shards.h"
#include "trainer/setup/input_paths.h"

namespace lockstep::doctor {
namespace {

constexpr double kMeasured_s = 1;

/// How often `work` is done in a second, after it was done `before` times.
template <class Work>
double rate_of(int before, const Work& work) {
  for (int i = 0; i < before; ++i) work();
  const double start = now_s();
  int done = 0;
  for (; done == 0 || now_s() - start < kMeasured_s; ++done) work();
  return done / (now_s() - start);
}

/// Microbatches a second that the loader of a rank delivers to somebody who only waits for them.
double loader_rate(const Config& config, Device device, int rank, int ranks) {
  const auto dataset = trainer::open_dataset(config);
  data::DatasetSource source = trainer::training_source(config, *dataset);
  source.keep_images_on(device);
  const auto loader =
      trainer::open_training_loader(config, source, trainer::plan_of(config, *dataset, rank, ranks), device);
  constexpr int kReadAhead = 8;  // more than a loader holds ready
  return rate_of(kReadAhead, [&] { static_cast<void>(loader->next()); });
}

/// Microbatches a second that a rank computes, on made-up samples.
double step_rate(const Config& config, Device device, int ranks) {
  const auto dataset = trainer::open_dataset(config);
  const std::int64_t microbatch = trainer::plan_of(config, *dataset, 0, ranks).microbatch;
  const auto options = trainer::module_options(config, device, microbatch, true);
  const auto samples = data::describe_samples(*dataset, config.section("data"), true);
  const models::Graph graph = trainer::graph_of(config, samples, options);
  const trainer::GraphReplica planned = trainer::plan_model(config, samples, microbatch, ranks);
  trainer::require_none(trainer::model_conflicts(config, trainer::plan_run(config, {ranks}),
                                                 planned.executor().parameter_layout(), ranks));
  const auto backend = models::make_backend(options.backend, options.backend_options);
  const auto& how = options.backend_options;
  bench::Rig rig(graph, *backend, {.compute = how.compute, .threads = how.threads},
                 {.fuse = true, .reuse_memory = true});
  return rate_of(0, [&] { rig.step(); });
}

/// Both rates through the Module interface, in one call, because Python must not run on two threads at once.
Feed module_rates(const Config& config, Device device, int rank, int ranks) {
  const auto workload = trainer::workload_of(config);
  const trainer::TrainingData data(config, *workload);
  const trainer::RunPlan run = trainer::require_plan(config, {ranks});
  const trainer::BatchPlan plan = trainer::plan_of(config, data.source(), rank, ranks, run.batch);
  models::ModuleOptions options = trainer::module_options(config, device, plan.microbatch, true);
  options.backend_options.ranks = ranks;
  trainer::Replica replica = workload->make_replica(data.inputs(), options, {});
  trainer::require_none(trainer::model_conflicts(config, run, replica.spec().parameters, ranks));
  const auto loader = trainer::open_training_loader(config, data.source(), plan, device);
  const double loaded = rate_of(1, [&] { static_cast<void>(loader->next()); });
  const Microbatch& batch = loader->next();
  const FlatArray statistics = make_array(device, Dtype::f32, replica.store().state().count);
  const auto compute = trainer::compute_stream(config, device);
  models::Pass pass = replica.pass(models::Mode::train, replica.store().values());
  pass.statistics = statistics.span;
  const auto step = [&, &model = replica.module()] {
    model.feed(batch, *compute);
    model.forward(pass, *compute);
    model.backward(
        pass, [](int) {}, *compute);
    compute->synchronize();
    if (const auto failure = model.failure()) throw Error(*failure);
  };
  return {.loaded = loaded, .computed = rate_of(0, step)};
}

/// Collective. The file that rank 0 will generate when training starts; empty when there is none.
std::string pending_file(Job& job) {
  return job.control.broadcast(job.world.rank() == 0 ? trainer::file_to_generate(job.config) : "");
}

/// Collective. Opens the shards as training would, but in place, and describes their union.
std::string joined_shards_text(Job& job) {
  std::vector<std::string> overrides{"data.stage_in=''", "data.scatter=false"};
  // Scattered parts are alike, so no rule conflicts with them.
  if (job.config.section("data").boolean("scatter")) overrides.emplace_back("sync.name=bulk");
  const Config config = job.config.with(overrides);
  const auto workload = trainer::builtin_workload(config);
  static_cast<void>(workload->survey(job.control, "", {}));
  workload->open(job.world, Device{});
  const data::SourceSpec& data = workload->training_data().spec();
  trainer::check_shards(config, trainer::plan_run(config, {job.world.size()}), data);
  return fmt::format("; {} training samples in all{}{}", data.samples, data.shards_differ.empty() ? "" : "; ",
                     data.shards_differ);
}

/// Collective. Nothing if all hosts have equal copies of the files. Sets `is_partial` if there was no time to
/// compare them in full.
std::optional<Finding> shards_of(Job& job, bool& is_partial) try {
  trainer::HostFiles files(job.config, job.control);
  is_partial = !files.has_compared_copies(kLocalTimeout_s);
  if (!files.holding()) return {};
  return Finding{.value = files.notes().front() + joined_shards_text(job)};
} catch (const Error& error) {
  return Finding{.state = State::bad, .value = error.what(), .cure = error.hint()};
}

}  // namespace

Files read_files(const std::vector<std::string>& files) {
  Files read;
  for (const std::string& file : data::expand_globs(files)) {
    std::ifstream in(file, std::ios::binary);
    char first = 0;
    if (!in || !in.get(first))
      throw Error(Fault::data, "cannot read '" + file + "': " + std::strerror(errno));
    ++read.count;
    read.bytes += static_cast<std::int64_t>(std::filesystem::file_size(file));
  }
  return read;
}

Finding assess_files(const std::vector<Answer<Files>>& files, const Places& places) {
  const Files first = files.front().facts;
  Finding found{
      .value = fmt::format("{} file(s), {}", first.count, bytes_text(static_cast<std::size_t>(first.bytes))),
      .limit = "the same files readable on every node"};
  for (int node = 0; node < places.nodes.nodes(); ++node) {
    const auto& [own, late, error] = files[static_cast<std::size_t>(places.nodes.ranks_of(node).front())];
    const std::string told =
        places.host_of_node(node) + ": " +
        (error.empty() ? fmt::format("{} file(s), {} bytes", own.count, own.bytes) : error);
    found.details.push_back(told);
    if ((error.empty() && (own == first || !files.front().error.empty())) || found.state == State::bad)
      continue;
    found.state = State::bad;
    found.value = error.empty() ? told + ", but " + found.details.front() : told;
    found.cure =
        late ? "the file system hangs on that node: exclude the node and report it to the administrators"
             : "set data.files to a path on the shared file system, or copy the files to every node";
  }
  return found;
}

Finding assess_feed(const std::vector<Answer<Feed>>& feeds, const Places& places) {
  Finding found{.limit = "loading at least as fast as compute"};
  std::optional<Feed> scarcest;
  for (int rank = 0; rank < places.ranks(); ++rank) {
    const auto& [feed, late, error] = feeds[static_cast<std::size_t>(rank)];
    if (!error.empty()) {
      // What refuses a loader refuses the training too; one that is late may only be cold.
      return {.state = late ? State::note : State::bad,
              .value = places.name(rank) + ": " + error,
              .limit = found.limit,
              .cure = late ? "if the data is on a slow file system, copy it to each node's local disk"
                           : "run `lockstep train CONFIG --dry-run` for details"};
    }
    found.details.push_back(fmt::format("{}: {:.1f} microbatches/s loaded, {:.1f} computed",
                                        places.name(rank), feed.loaded, feed.computed));
    const auto plenty = [](const Feed& each) { return each.loaded / std::max(each.computed, 1e-9); };
    if (scarcest && plenty(feed) >= plenty(*scarcest)) continue;
    scarcest = feed;
    found.value = found.details.back();
  }
  if (scarcest->computed == 0) found.limit = "unknown, because a step takes too long to measure here";
  if (scarcest->loaded >= scarcest->computed) return found;
  found.state = State::note;
  found.cure =
      "data loading is the bottleneck: raise data.threads or model.torch.workers, give each rank more cores, "
      "or copy the files to "
      "each node's local disk";
  return found;
}

Finding check_recipe(Job& job) {
  if (!job.recipe) return {.value = "not checked: no config was given"};
  const trainer::RunPlan plan = trainer::plan_run(
      job.config, {job.world.size(), own_device(job).kind, trainer::on_one_node(job.world)});
  if (plan.conflicts.empty()) return {.value = fmt::format("valid on {} rank(s)", job.world.size())};
  Finding found{.state = State::bad};
  for (const Error& conflict : plan.conflicts) {
    const std::string separator = found.value.empty() ? "" : "; ";
    found.value += separator + conflict.what();
    found.cure += separator + conflict.hint();
  }
  return found;
}

Finding check_data(Job& job) {
  if (!job.recipe) return {.value = "not checked: no config was given"};
  const std::string generated = pending_file(job);
  std::vector<std::string> files;
  for (const trainer::InputSetting& setting : trainer::input_settings(job.config))
    if (!setting.weights) std::ranges::transform(setting.paths, std::back_inserter(files), expand_path);
  std::erase(files, generated);
  if (files.empty() && !generated.empty()) return {.value = "training will generate '" + generated + "'"};
  const auto answers = ask(job, CheckScope::nodes, [=] { return read_files(files); });
  const bool hangs = std::ranges::any_of(answers, &Answer<Files>::late);
  bool is_partial = false;
  const std::optional<Finding> shards = hangs ? std::nullopt : shards_of(job, is_partial);
  job.files_differ = shards.has_value();
  Finding found = shards ? *shards : assess_files(answers, job.places);
  if (is_partial) found.value += "; the copies were compared only in part, but training compares all of them";
  return found;
}

Finding check_loader(Job& job) {
  if (!job.recipe) return {.value = "not checked: no config was given"};
  if (!pending_file(job).empty()) return {.value = "not measured: the data is not generated yet"};
  if (job.files_differ) return {.value = "not measured: the hosts have different files"};
  const int rank = job.world.rank(), ranks = job.world.size();
  const Device device = own_device(job);
  if (!trainer::workload_of(job.config)->needs().builtin_kernels)
    return assess_feed(ask(job, CheckScope::ranks,
                           [=, config = job.config] { return module_rates(config, device, rank, ranks); }),
                       job.places);
  auto feeds = ask(job, CheckScope::ranks, [=, config = job.config] {
    return Feed{.loaded = loader_rate(config, device, rank, ranks)};
  });
  const auto steps =
      ask(job, CheckScope::ranks, [=, config = job.config] { return step_rate(config, device, ranks); });
  for (std::size_t i = 0; i < feeds.size(); ++i) {
    feeds[i].facts.computed = steps[i].facts;
    if (!steps[i].late && feeds[i].error.empty()) feeds[i].error = steps[i].error;
  }
  return assess_feed(feeds, job.places);
}

}  // namespace lockstep::doctor
