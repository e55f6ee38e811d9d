#include "trainer/setup/host_shards.h"

#include <algorithm>
#include <cstdlib>
#include <map>
#include <memory>
#include <stdexcept>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "trainer/setup/compression.h"

namespace lockstep::trainer {
namespace {

/// The error of another host. It is no Error, so that the code between a gather and run_on_hosts() cannot
/// handle it, and then gather again.
class OtherHostFailed final : public std::runtime_error {
 public:
  explicit OtherHostFailed(const comm::SharedError& error)
      : std::runtime_error(error.what()), error_(std::make_shared<comm::SharedError>(error)) {}
  [[nodiscard]] const comm::SharedError& error() const { return *error_; }

 private:
  std::shared_ptr<const comm::SharedError> error_;
};

constexpr const char* kSynchronousHint = "set sync.name to bulk, or preset to slow_network";

/// Collective. StepOptions::replica_samples.
float replica_fraction(const data::Portion& portion, const SyncTraits& rule, std::int64_t steps_per_epoch,
                       comm::Control& control) {
  std::vector<double> samples(static_cast<std::size_t>(control.size()));
  samples[static_cast<std::size_t>(control.rank())] = static_cast<double>(portion.samples) / portion.ranks;
  control.sum(samples);
  double own = 0, all = 0;
  for (int first = 0; first < control.size();) {
    const std::vector<int> ranks = rule.replica_of(first);
    double weight = 0;
    for (const int rank : ranks) weight += samples[static_cast<std::size_t>(rank)];
    // A step without samples has no gradient, which already lowers the weight of a tiny shard.
    weight = std::max(weight, static_cast<double>(steps_per_epoch));
    all += weight;
    if (std::ranges::count(ranks, control.rank()) > 0) own = weight;
    first = ranks.back() + 1;
  }
  return static_cast<float>(own / all);
}

}  // namespace

std::vector<std::vector<int>> ranks_by_host(const std::vector<std::int64_t>& keys) {
  std::vector<std::vector<int>> ranks;
  std::map<std::int64_t, std::size_t> hosts;
  for (std::size_t rank = 0; rank < keys.size(); ++rank) {
    const std::size_t host = hosts.try_emplace(keys[rank], hosts.size()).first->second;
    ranks.resize(hosts.size());
    ranks[host].push_back(static_cast<int>(rank));
  }
  return ranks;
}

data::Hosts hosts_of(const std::vector<std::vector<int>>& ranks, comm::Control& control) {
  const auto own = std::ranges::find_if(
      ranks, [&](const std::vector<int>& host) { return std::ranges::count(host, control.rank()) > 0; });
  const auto index = static_cast<int>(std::ranges::find(*own, control.rank()) - own->begin());
  return {static_cast<std::size_t>(own - ranks.begin()), index, static_cast<int>(own->size()),
          [&control, ranks, index](const std::string& text) {
            if (const auto error = control.first_error({})) throw OtherHostFailed(*error);
            std::vector<std::string> texts = control.gather(index == 0 ? text : ""), first;
            for (const std::vector<int>& host : ranks)
              first.push_back(std::move(texts[static_cast<std::size_t>(host[0])]));
            return first;
          }};
}

void run_on_hosts(comm::Control& control, const std::function<void()>& work) {
  std::optional<Error> own;
  try {
    work();
  } catch (const OtherHostFailed& failed) {
    throw comm::SharedError(failed.error());
  } catch (const Error& error) {
    if (error.fault() == Fault::communication) throw;
    own = error;
  }
  if (const auto error = control.first_error(own)) throw comm::SharedError(*error);
}

void reject_shards_in_study() {
  if (std::getenv(kStudyVariable) == nullptr) return;
  throw comm::SharedError(
      Error(Fault::data, "the hosts have shards, so the launches of this study would train on different data",
            "give every host all the data; to time training on shards, run `lockstep train` with --steps"));
}

void check_shards(const Config& config, const RunPlan& plan, const data::SourceSpec& data) {
  if (data.portion.ranks == 0) return;
  const auto exclude = [](bool conflict, const std::string& what, const std::string& hint) {
    if (conflict) throw comm::SharedError(Error(Fault::config, what, hint));
  };
  const std::string needs_all = " needs every rank to read every sample, but the data is in shards";
  exclude(plan.sync.traits.asynchronous, "an asynchronous rule" + needs_all,
          "set sync.hybrid.asynchronous to false");
  exclude(plan.balanced, "batch.balance" + needs_all, "set batch.balance to false");
  exclude(config.section("run").boolean("noise_scale"), "run.noise_scale" + needs_all,
          "set run.noise_scale to false");
  if (data.shards_differ.empty()) return;
  const SyncTraits& rule = plan.sync.traits;
  const std::string problem = fmt::format("{}, but sync.name '{}' ", data.shards_differ, plan.sync.name);
  exclude(!rule.joins_shards, problem + "needs replicas that train on the same kind of data",
          kSynchronousHint);
  // Compression lowers the rate at which neighbours approach each other.
  const bool gossips =
      std::ranges::count(rule.transfers, SyncTransfer::Route::neighbours, &SyncTransfer::route) > 0;
  exclude(gossips && exchange_options(config, plan.sync).compression.any(),
          problem + "with compression mixes the replicas too slowly for that",
          std::string(kSynchronousHint) + "; or set compress.name to none");
}

std::optional<Error> norm_conflict(const SyncOptions& sync, const std::string& differ,
                                   const std::string& key) {
  if (!sync.traits.local() && sync.traits.lead == 0) return {};
  return Error(
      Fault::config,
      fmt::format("{}, so batch norm needs the statistics of all hosts, but sync.name '{}' does not "
                  "synchronise them in every step",
                  differ, sync.name),
      fmt::format("{}; or use a model without batch norm; {}=false trains anyway, with less accuracy",
                  kSynchronousHint, key));
}

std::vector<std::string> adapt_to_shards(const data::SourceSpec& data, const BatchPlan& plan,
                                         comm::Control& control, StepOptions& step) {
  std::vector<std::string> notes;
  if (data.portion.ranks == 0) return notes;
  if (std::exchange(step.record, StepOptions::Record::never) != StepOptions::Record::never)
    notes.emplace_back("running in eager mode, without a CUDA graph: microbatches from shards vary in size");
  if (!step.sync.traits.local()) return notes;
  step.replica_samples = replica_fraction(data.portion, step.sync.traits, plan.steps_per_epoch, control);
  if (!data.shards_differ.empty())
    notes.push_back(data.shards_differ +
                    ": replicas are weighted by their samples, but each drifts towards its own shard between "
                    "synchronisations; compare the result with that of sync.name=bulk");
  return notes;
}

}  // namespace lockstep::trainer
