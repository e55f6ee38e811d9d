#include "comm/ledger/traffic_ledger.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>

namespace lockstep::comm {
namespace {

/// The log gets another line if the share of the bytes has changed by more than this fraction.
constexpr double kNewsworthyChange = 0.1;

bool is_newsworthy(double share, double reported) {
  return std::abs(share - reported) > kNewsworthyChange * std::max(share, reported);
}

}  // namespace

TrafficLedger::EntryId TrafficLedger::add(std::string_view kind, std::string_view source, Bytes bytes) {
  const std::scoped_lock lock(mutex_);
  const EntryId id = open_.try_emplace(Key(kind, source), next_entry_++).first->second;
  Entry& entry = entries_[id];
  entry.bytes.exact += bytes.exact;
  entry.bytes.counted += bytes.counted;
  return id;
}

void TrafficLedger::add_counted(EntryId entry, double bytes) {
  const std::scoped_lock lock(mutex_);
  if (entries_.contains(entry)) entries_.at(entry).bytes.counted += bytes;
}

void TrafficLedger::set_share(EntryId entry, double share) {
  const std::scoped_lock lock(mutex_);
  if (entries_.contains(entry)) entries_.at(entry).share = share;
}

void TrafficLedger::set_owner(const std::string& source, const std::string& owner) {
  const std::scoped_lock lock(mutex_);
  owners_[source] = owner;
}

std::vector<TrafficLedger::EntryId> TrafficLedger::end_step(Step step) {
  const std::scoped_lock lock(mutex_);
  std::vector<EntryId> dropped = open_entries();
  const bool has_bytes =
      std::ranges::any_of(dropped, [&](EntryId entry) { return entries_.at(entry).bytes.exact > 0; });
  if (step == Step::counted && has_bytes) dropped = file_open_entries();
  for (const EntryId entry : dropped) entries_.erase(entry);
  open_.clear();
  ++step_;
  if (step == Step::not_counted) counting_since_ = step_;
  return dropped;
}

std::vector<TrafficLedger::EntryId> TrafficLedger::open_entries() const {
  std::vector<EntryId> entries;
  for (const auto& each : open_) entries.push_back(each.second);
  return entries;
}

/// Moves the open entries into the histories, and returns the old entries that they displace.
std::vector<TrafficLedger::EntryId> TrafficLedger::file_open_entries() {
  std::vector<EntryId> displaced;
  for (History& history : histories_) {
    const auto open = open_.extract(history.key);
    if (open.empty()) {
      // A single counted step may fall between two calls with a longer period.
      if (history.period == 1 || step_ > counting_since_) ++history.missed;
      continue;
    }
    // Only steps that were all counted show the period.
    if (history.step >= counting_since_) history.period = step_ - history.step;
    history.step = step_;
    history.missed = 0;
    history.entries.push_back(open.mapped());
    if (history.entries.size() > kKeptEntries) {
      displaced.push_back(history.entries.front());
      history.entries.pop_front();
    }
  }

  // The remaining sources are new.
  std::map<EntryId, Key> in_order;
  for (const auto& [key, entry] : open_) in_order[entry] = key;
  for (const auto& [entry, key] : in_order)
    histories_.push_back({.key = key, .entries = {entry}, .step = step_});
  return displaced;
}

std::vector<TrafficLedger::EntryId> TrafficLedger::recurring_entries() const {
  const std::scoped_lock lock(mutex_);
  std::vector<EntryId> entries;
  for (const History& history : histories_) {
    if (history.recurs()) entries.insert(entries.end(), history.entries.begin(), history.entries.end());
  }
  return entries;
}

/// Spreads the median entry, or the smaller of two, over the period.
SourceTraffic TrafficLedger::per_step(const History& history) const {
  std::vector<Entry> entries;
  for (const EntryId entry : history.entries) entries.push_back(entries_.at(entry));
  std::ranges::stable_sort(entries, {}, &Entry::sent_bytes);
  const Entry& usual = entries.at((entries.size() - 1) / 2);
  const auto period = static_cast<double>(history.period);
  const auto owner = owners_.find(history.key.second);
  return {.kind = history.key.first,
          .source = history.key.second,
          .exact_bytes = usual.bytes.exact / period,
          .sent_bytes = usual.bytes.counted / period * usual.share,
          .owner = owner == owners_.end() ? "" : owner->second};
}

StepTraffic TrafficLedger::recurring_traffic() const {
  std::vector<SourceTraffic> sources;
  for (const History& history : histories_) {
    if (history.recurs()) sources.push_back(per_step(history));
  }
  return StepTraffic(std::move(sources));
}

StepTraffic TrafficLedger::traffic() const {
  const std::scoped_lock lock(mutex_);
  return recurring_traffic();
}

std::string TrafficLedger::news(std::string_view label) {
  const std::scoped_lock lock(mutex_);
  const StepTraffic now = recurring_traffic();
  if (now.sources().empty()) return "";
  if (reported_share_ && !is_newsworthy(now.share(), *reported_share_)) return "";
  reported_share_ = now.share();
  return fmt::format("{} sends {:.3g} % of the bytes of an exact step: {}", label, 100 * now.share(),
                     now.text());
}

bool TrafficLedger::has_reported() const {
  const std::scoped_lock lock(mutex_);
  return reported_share_.has_value();
}

}  // namespace lockstep::comm
