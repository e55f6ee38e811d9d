#include "comm/link_text.h"

#include <algorithm>
#include <optional>
#include <span>
#include <string_view>
#include <utility>

#include "core/config/setting_value.h"
#include "core/error.h"
#include "core/excerpt.h"

namespace lockstep::comm {
namespace {

using Unit = std::pair<std::string_view, double>;

/// In bytes a second.
constexpr Unit kSpeeds[] = {{"Kbit", 1e3 / 8}, {"Mbit", 1e6 / 8}, {"Gbit", 1e9 / 8}, {"Tbit", 1e12 / 8},
                            {"KB", 1e3},       {"MB", 1e6},       {"GB", 1e9},       {"TB", 1e12}};
constexpr Unit kTimes[] = {{"ns", 1e-9}, {"us", 1e-6}, {"ms", 1e-3}, {"s", 1}};

/// "2.5Gbit" in the units given; nothing for another text.
std::optional<double> quantity(std::string_view text, std::span<const Unit> units) {
  const std::size_t end = std::min(text.find_first_not_of("0123456789."), text.size());
  const std::optional<double> value = read_real(text.substr(0, end));
  const auto unit = std::ranges::find(units, text.substr(end), &Unit::first);
  if (!value || unit == units.end()) return std::nullopt;
  return *value * unit->second;
}

}  // namespace

Line parse_link(const std::string& text) {
  const std::size_t comma = std::min(text.find(','), text.size());
  const std::optional<double> speed = quantity(std::string_view(text).substr(0, comma), kSpeeds);
  const std::optional<double> latency =
      comma == text.size() ? kDefaultLatency_s : quantity(std::string_view(text).substr(comma + 1), kTimes);
  if (!speed || *speed <= 0 || !latency)
    throw Error(Fault::config, "'" + excerpt(text) + "' is not a link specification",
                "specify bandwidth and latency, such as 100Gbit,2us or 12.5GB,2us");
  return {*latency, 1 / *speed};
}

}  // namespace lockstep::comm
