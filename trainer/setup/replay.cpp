#include "trainer/setup/replay.h"

#include <filesystem>
#include <vector>

#include "core/config/config_text.h"
#include "core/cpu_dispatch.h"
#include "core/device/backends.h"
#include "core/json_text.h"
#include "core/system/path_text.h"
#include "trainer/checkpoint/checkpoint.h"
#include "trainer/checkpoint/state_file.h"
#include "trainer/setup/parts.h"
#include "trainer/setup/placement.h"
#include "trainer/setup/tune.h"
#include "trainer/sync/async/arrival_log.h"

namespace lockstep::trainer {

namespace {

using Choices = nlohmann::ordered_json;

constexpr auto kChosenCompressor = "compress.name", kChosenWarmUp = "compress.exact_steps";
constexpr auto kChosenAlgorithm = "allreduce.auto.schedule", kChosenBucket = "allreduce.auto.bucket_mib";

/// What save_start() and save_choice() have stored.
Choices saved_choices(const StateMap& state) {
  const StateReader saved(state);
  Choices choices = Choices::object();
  if (saved.has("compressor")) choices[kChosenCompressor] = saved.text("compressor");
  if (saved.has("exact_steps")) choices[kChosenWarmUp] = saved.integer("exact_steps");
  if (!saved.has("allreduce")) return choices;
  const comm::Choice tuned = comm::choice_of(saved.text("allreduce"));
  choices[kChosenAlgorithm] = tuned.schedule;
  choices[kChosenBucket] = static_cast<double>(tuned.bucket_bytes) / (1 << 20);
  return choices;
}

/// The choices for the steps after `step`. Logs of earlier releases lack them, and a run with one group has
/// no log; the latest checkpoint of that run is then used, if there is one.
std::string original_choices(const std::string& replay, std::int64_t step) {
  const std::filesystem::path log = arrival_log_path(replay);
  std::error_code unknown;
  if (log == replay || std::filesystem::exists(log, unknown))
    if (std::string logged = ArrivalReader(log.string()).choices_after(step); !logged.empty()) return logged;
  try {
    const auto top_level = [](const std::string& key, Dtype) { return !key.contains('/'); };
    const std::string file = shared_state_file(std::filesystem::absolute(log).parent_path().string());
    return saved_choices(read_state_file(file, top_level)).dump();
  } catch (const Error&) {
    return "{}";
  }
}

}  // namespace

std::string automatic_choices(const Config& config, Device device, const StateMap& constants) {
  Choices choices = saved_choices(constants);
  const bool gpu = device.kind == DeviceKind::cuda;
  if (!gpu) choices["threads"] = device_settings(config, device).integer("threads");
  choices["processor"] = gpu ? backend_of(device).model(device) : vector_set_name();
  return choices.dump();
}

Config with_replayed_choices(const Config& config, const std::string& resumed, comm::Control& control) {
  if (config.part_name("sync") != "hybrid") return config;
  const Options sync = config.part("sync");
  if (!sync.boolean("asynchronous") || sync.text("replay").empty()) return config;
  std::string text;
  control.run_on_all([&] {
    if (control.rank() != 0) return;
    const std::int64_t step = resumed.empty() ? 0 : newest_step(checkpoints_of(resumed)).value_or(0);
    text = original_choices(expand_path(sync.text("replay")), step);
  });
  const auto choices = parse_json<Choices>(control.broadcast(text));

  std::vector<std::string> overrides;
  std::string note;
  const auto repeat = [&](const char* choice, const std::string& key, const std::string& origin = "") {
    if (!choices.contains(choice)) return;
    const std::string assignment = key + "=" + choices[choice].dump();
    overrides.push_back(assignment + origin);
    note += (note.empty() ? "replay: as in the original run, " : ", ") + assignment;
  };
  const std::string compressor = config.part_name("compress");
  if (compressor == "auto") repeat(kChosenCompressor, kChosenCompressor);
  // The default warm-up depends on the length that the run had when it first started.
  if (config.section("compress").integer("exact_steps") < 0 &&
      (compressor == "auto" || choices.value(kChosenCompressor, Choices()) == compressor))
    repeat(kChosenWarmUp, kChosenWarmUp);
  if (chooses_schedule(config)) {
    if (config.part("allreduce").text("schedule").empty()) repeat(kChosenAlgorithm, kChosenAlgorithm);
    if (config.part("allreduce").real("bucket_mib") == 0) repeat(kChosenBucket, kChosenBucket);
  }
  const std::string device = config.part_name("device"), threads = "device." + device + ".threads";
  if (device != "cuda" && !set_by_user(config, threads))
    repeat("threads", threads, std::string(" # ") + kAutomaticOrigin);
  return config.with(overrides, note);
}

}  // namespace lockstep::trainer
