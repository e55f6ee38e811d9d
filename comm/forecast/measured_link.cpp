#include "comm/forecast/measured_link.h"

#include <algorithm>
#include <cmath>
#include <nlohmann/json.hpp>
#include <vector>

#include "comm/bench/bench_allreduce.h"
#include "core/error.h"
#include "core/json_text.h"

namespace lockstep::comm {
namespace {

/// A measured sum, shared out among the messages of rank 0.
struct Message {
  double bytes = 0;
  double seconds = 0;
  double at_once = 1;  ///< messages of a round
};

std::vector<Message> messages_of(const nlohmann::json& measured) {
  std::vector<Message> all;
  const int ranks = measured.at("ranks");
  for (const auto& row : measured.at("rows")) {
    const std::string name = row.at("schedule");
    const auto known = [&](const auto& each) { return name.starts_with(each.name); };
    if (std::ranges::none_of(schedules().rows(), known)) continue;  // the library's own calls, copies
    const auto schedule = bench_schedules({name}).front().schedule;
    if (schedule->library() || schedule->shared()) continue;
    if (schedule->follows_link()) continue;  // its messages are unknown
    const std::int64_t count = row.at("count");
    const Cost cost = schedule->stated_cost(0, ranks, count);
    if (cost.messages == 0) continue;
    const double messages = static_cast<double>(cost.messages);
    const double width = row.at("bytes").get<double>() / static_cast<double>(count);
    all.push_back({static_cast<double>(cost.elements) * width / messages,
                   row.at("time_us").get<double>() * 1e-6 / messages,
                   messages / static_cast<double>(cost.rounds)});
  }
  return all;
}

/// Of a list that is not empty.
double middle_of(std::vector<double> values) {
  std::ranges::nth_element(values, values.begin() + static_cast<std::ptrdiff_t>(values.size() / 2));
  return values[values.size() / 2];
}

/// From long messages that went to several ranks at once.
double crowding_of(const std::vector<Message>& messages, const Line& line) {
  constexpr double kLong = 10;  // times the latency
  std::vector<double> found;
  for (const Message& each : messages) {
    const double alone_s = each.bytes * line.s_per_byte;
    if (each.at_once >= 2 && alone_s > kLong * line.latency_s)
      found.push_back(((each.seconds - line.latency_s) / alone_s - 1) / (each.at_once - 1));
  }
  return found.empty() ? 0 : std::max(0.0, middle_of(found));
}

}  // namespace

// A line through messages has the relative errors of the sums that they make up.
MeasuredLink measured_link(const std::string& text, const std::string& file) try {
  const auto measured = parse_json(text);
  const std::vector<Message> messages = messages_of(measured);
  std::vector<std::pair<double, double>> points;
  const auto alone = [](const Message& each) { return each.at_once <= 1; };
  const bool some_alone = std::ranges::count_if(messages, alone) > 1;
  for (const Message& each : messages) {
    if (alone(each) || !some_alone) points.emplace_back(each.bytes, each.seconds);
  }
  if (points.size() < 2)
    throw Error(Fault::config, "'" + file + "' has fewer than two measurements of a message-based all-reduce",
                "measure them with: mpirun -n 2 lockstep bench allreduce --schedule ring --json " + file);
  MeasuredLink link{.line = fit_line(points), .ranks = measured.at("ranks")};
  if (some_alone) link.crowding = crowding_of(messages, link.line);
  std::vector<double> errors;
  for (const auto& [bytes, seconds] : points) errors.push_back(std::abs(link.line.at(bytes) / seconds - 1));
  link.error = middle_of(std::move(errors));
  return link;
} catch (const nlohmann::json::exception&) {
  throw Error(Fault::config, "'" + file + "' is not an output file of `lockstep bench allreduce --json`",
              "rerun the benchmark with --json " + file);
}

}  // namespace lockstep::comm
