#include "trainer/sync/async/arrival_log.h"

#include <algorithm>
#include <cmath>
#include <deque>
#include <filesystem>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "core/json_text.h"
#include "core/system/log.h"
#include "job/files/run_file_names.h"

namespace lockstep::trainer {

namespace {

using ArrivalLine = nlohmann::ordered_json;

constexpr InputKind kReplayedLog{
    .fault = Fault::config,
    .what = "sync.hybrid.replay",
    .hint = "set it to the directory of an asynchronous run, or to its arrivals.jsonl"};

std::string choices_of_barrier(const ArrivalLine& line) {
  return line.contains("choices") && line["choices"].is_object() ? line["choices"].dump() : "";
}

ArrivalLine group_batches(const AsyncPlan& plan) {
  ArrivalLine batches = ArrivalLine::array();
  for (const AsyncPlan::Group& group : plan.groups) batches.push_back(group.microbatches);
  return batches;
}

/// Whether the servers can apply all updates at their versions, given that a group waits for all replies.
bool can_be_served(const std::vector<Ticket>& tickets, const AsyncPlan& plan) {
  std::vector<std::deque<const Ticket*>> queues(plan.groups.size());
  for (const Ticket& ticket : tickets) queues[ticket.group].push_back(&ticket);
  std::vector<std::int64_t> versions(plan.servers.size());
  std::vector<std::size_t> replies(queues.size());
  for (bool moved = true; std::exchange(moved, false);) {
    for (std::size_t group = 0; group < queues.size(); ++group) {
      for (std::size_t server = 0; server < versions.size() && !queues[group].empty(); ++server) {
        if (queues[group].front()->versions[server] != versions[server]) continue;
        ++versions[server];
        moved = true;
        if (++replies[group] % versions.size() == 0) queues[group].pop_front();
      }
    }
  }
  return std::ranges::all_of(queues, [](const auto& queue) { return queue.empty(); });
}

}  // namespace

std::string arrival_log_path(const std::string& path) {
  std::error_code unknown;
  return std::filesystem::is_directory(path, unknown) ? path + "/" + kArrivalsFile : path;
}

ArrivalWriter::ArrivalWriter(const std::string& path, std::int64_t step) {
  file_.open(path);
  std::size_t kept = 0;
  const auto find_last_barrier = [&](const TextLine& stored, std::size_t offset) {
    if (!stored.complete || !stored.text.contains("barrier")) return;
    const auto line = parse_json<ArrivalLine>(stored.text);
    if (line.contains("barrier") && line["barrier"] <= step) kept = offset;
  };
  if (!for_each_line(path, find_last_barrier)) return;
  std::error_code error;
  std::filesystem::resize_file(path, kept, error);
  if (error) log::warn("cannot truncate {}: {}", path, error.message());
}

void ArrivalWriter::put(const std::string& line) {
  const std::string error = file_.put(line);
  if (!error.empty() && !std::exchange(warned_, true))
    log::warn("cannot write arrivals.jsonl: {}; training continues and its lines are buffered", error);
}

void ArrivalWriter::update(const Ticket& ticket, std::int64_t staleness, double seconds) {
  put(ArrivalLine{{"group", ticket.group},
                  {"first", ticket.first},
                  {"steps", ticket.steps},
                  {"versions", ticket.versions},
                  {"staleness", staleness},
                  {"seconds", std::round(1e4 * seconds) / 1e4}}
          .dump());
}

void ArrivalWriter::barrier(const AsyncPlan& plan, std::int64_t from, std::int64_t step,
                            const std::string& hash, const std::string& choices) {
  ArrivalLine line{
      {"barrier", step}, {"from", from}, {"microbatches", group_batches(plan)}, {"parameter_hash", hash}};
  if (!choices.empty()) line["choices"] = parse_json<ArrivalLine>(choices);
  put(line.dump());
}

std::string changed_choices(const std::string& logged, const std::string& now) {
  const auto before = parse_json<ArrivalLine>(logged), after = parse_json<ArrivalLine>(now);
  if (!after.is_object()) return "";
  std::string text;
  for (const auto& choice : after.items())
    if (before.contains(choice.key()) && before[choice.key()] != choice.value())
      text += fmt::format("{}{} was {} and is now {}", text.empty() ? "" : "; ", choice.key(),
                          excerpt(before[choice.key()].dump()), choice.value().dump());
  return text;
}

ArrivalReader::ArrivalReader(std::string path) : path_(std::move(path)), file_(path_, kReplayedLog) {}

void ArrivalReader::require(bool holds, const std::string& what) const {
  if (!holds)
    throw Error(Fault::config, fmt::format("cannot replay {}, line {}: {}", path_, line_, what),
                "use the unmodified log, with the config.yaml and the number of ranks of its run");
}

void ArrivalReader::check(const LoggedUpdates& updates, const AsyncPlan& plan, std::int64_t cursor) const {
  for (const Ticket& ticket : updates.tickets) {
    require(ticket.group < plan.groups.size() && ticket.versions.size() == plan.servers.size(),
            "the updates before this barrier have other groups or servers");
    require(ticket.steps > 0 && ticket.steps <= plan.period,
            "the updates before this barrier have another sync.period");
    require(ticket.first == cursor, "an update before this barrier is missing or duplicated");
    cursor += ticket.steps * plan.groups[ticket.group].microbatches;
  }
  require(cursor / plan.per_step >= updates.barrier, "an update before this barrier is missing");
  require(can_be_served(updates.tickets, plan), "the versions before this barrier are not a possible order");
}

/// Skips blank lines, and a last line that was torn when the run was killed.
bool ArrivalReader::next_line(std::string& text) {
  for (TextLine line; file_.next(line);) {
    ++line_;
    require(line.text.size() < kMaxLineBytes, fmt::format("it is longer than {} MiB", kMaxLineBytes >> 20));
    if (line.text.find_first_not_of(" \r") == std::string::npos) continue;
    // After a crash of the file system, the end may be zeros. A file of nothing else is not a log.
    const bool may_be_torn =
        !line.complete && (line.text.starts_with('{') || (line_ > 1 && line.text[0] == 0));
    if (may_be_torn && parse_json<ArrivalLine>(line.text).is_discarded()) return false;
    text = std::move(line.text);
    return true;
  }
  return false;
}

std::string ArrivalReader::choices_after(std::int64_t step) {
  std::string choices;
  for (std::string text; next_line(text);) {
    const auto line = parse_json<ArrivalLine>(text);
    require(line.is_object(), "expected a JSON object");
    if (!line.contains("barrier")) continue;
    choices = choices_of_barrier(line);
    if (line["barrier"] > step) break;
  }
  return choices;
}

std::optional<LoggedUpdates> ArrivalReader::next(const AsyncPlan& plan, std::int64_t step,
                                                 std::int64_t cursor) {
  LoggedUpdates updates;
  const auto integer = [&](const ArrivalLine& value) {
    require(value.is_number_integer(), "expected an update or a barrier");
    return value.get<std::int64_t>();
  };
  for (std::string text; next_line(text);) {
    auto line = parse_json<ArrivalLine>(text);
    require(line.is_object(), "expected a JSON object");
    if (!line.contains("barrier")) {
      Ticket ticket{static_cast<std::size_t>(integer(line["group"])), integer(line["first"]),
                    integer(line["steps"])};
      for (const ArrivalLine& version : line["versions"]) ticket.versions.push_back(integer(version));
      updates.tickets.push_back(std::move(ticket));
      continue;
    }
    updates.barrier = integer(line["barrier"]);
    if (updates.barrier <= step) {
      updates.tickets.clear();
      continue;
    }
    const std::int64_t from = integer(line["from"]);
    require(from == step,
            fmt::format("its updates start at step {}, but this run is at step {}", from, step));
    require(line["microbatches"] == group_batches(plan),
            fmt::format("its groups have {} microbatches per step, but those of this run have {}",
                        line["microbatches"].dump(), group_batches(plan).dump()));
    if (line["parameter_hash"].is_string()) updates.hash = line["parameter_hash"].get<std::string>();
    updates.choices = choices_of_barrier(line);
    std::ranges::sort(updates.tickets, {}, &Ticket::first);
    check(updates, plan, cursor);
    return updates;
  }
  return std::nullopt;
}

}  // namespace lockstep::trainer
