#include "comm/failure/recorder.h"

#include <spdlog/fmt/fmt.h>
#include <unistd.h>

#include <chrono>
#include <mutex>
#include <nlohmann/json.hpp>

#include "comm/flight_records.h"
#include "core/dtype.h"
#include "core/system/host_name.h"
#include "core/text.h"

namespace lockstep::comm {

namespace {

std::int64_t now_ns() {
  return std::chrono::duration_cast<std::chrono::nanoseconds>(
             std::chrono::steady_clock::now().time_since_epoch())
      .count();
}

/// Text as it stands in JSON.
std::string quoted(const std::string& text) {
  return nlohmann::json(text).dump(-1, ' ', false, nlohmann::json::error_handler_t::replace);
}

/// Turns a time of the steady clock into seconds since 1970, which other ranks' records can be laid beside.
class WallClock {
 public:
  [[nodiscard]] std::string at(std::int64_t ns) const {
    return ns == 0 ? "null" : fmt::format("{:.6f}", 1e-9 * static_cast<double>(ns + ahead_ns_));
  }

 private:
  std::int64_t ahead_ns_ = std::chrono::duration_cast<std::chrono::nanoseconds>(
                               std::chrono::system_clock::now().time_since_epoch())
                               .count() -
                           now_ns();
};

std::string line_of(const Call& call, const WallClock& clock) {
  const Position& at = call.position;
  const std::string type =
      at.dtype < 0 ? "null" : fmt::format("\"{}\"", name_of(static_cast<Dtype>(at.dtype)));
  return fmt::format(
      R"({{"event":"collective","transport":{},"sequence":{},"operation":{},"type":{},"count":{},"bytes":{},)"
      R"("bucket":{},"state":"{}","began_s":{},"left_s":{}}})"
      "\n",
      call.transport, at.sequence, quoted(at.name.data()), type, at.count(), at.bytes, at.bucket,
      at.inside != 0 ? "waiting" : "done", clock.at(call.began_ns), clock.at(call.left_ns));
}

std::mutex directory_mutex;
std::string record_directory;  // NOLINT(cert-err58-cpp): an empty string does not throw

}  // namespace

void Recorder::note(int transport, const Position& position) {
  const std::int64_t now = now_ns();
  Call* call = lookup(transport, position.sequence);
  if (call == nullptr) {
    if (ring_.size() < kCalls) ring_.emplace_back();
    call = &ring_[static_cast<std::size_t>(noted_++) % kCalls];
    *call = {transport, position, now, 0};
    const auto index = static_cast<std::size_t>(transport);
    if (latest_.size() <= index) latest_.resize(index + 1);
    latest_[index] = noted_;
  }
  call->position.inside = position.inside;
  if (position.inside == 0) call->left_ns = now;
}

/// From the newest back: it is nearly always the first, and those of one transport are in order.
Call* Recorder::lookup(int transport, std::int64_t sequence) noexcept {
  for (std::size_t back = 1; back <= ring_.size(); ++back) {
    Call& call = ring_[(static_cast<std::size_t>(noted_) - back) % kCalls];
    if (call.transport != transport || call.position.sequence > sequence) continue;
    return call.position.sequence == sequence ? &call : nullptr;
  }
  return nullptr;
}

const Call* Recorder::latest(int transport) const noexcept {
  const auto index = static_cast<std::size_t>(transport);
  if (index >= latest_.size() || latest_[index] == 0) return nullptr;
  const Call& call = ring_[static_cast<std::size_t>(latest_[index] - 1) % kCalls];
  return call.transport == transport ? &call : nullptr;  // others may have taken its place
}

const Call* Recorder::find(int transport, std::int64_t sequence) const noexcept {
  return const_cast<Recorder*>(this)->lookup(transport, sequence);
}

void Recorder::each_latest(const std::function<void(const Call&)>& look) const {
  for (std::size_t transport = 0; transport < latest_.size(); ++transport) {
    if (const Call* call = latest(static_cast<int>(transport))) look(*call);
  }
}

std::vector<Call> Recorder::calls() const {
  std::vector<Call> all;
  const std::size_t first = ring_.size() < kCalls ? 0 : static_cast<std::size_t>(noted_) % kCalls;
  for (std::size_t i = 0; i < ring_.size(); ++i) all.push_back(ring_[(first + i) % ring_.size()]);
  return all;
}

std::string record_text(int rank, const std::vector<Call>& calls, const std::vector<ThreadStack>& stacks) {
  const WallClock clock;
  std::string text = fmt::format(R"({{"event":"record","rank":{},"host":{},"process":{},"time_s":{}}})"
                                 "\n",
                                 rank, quoted(this_host()), getpid(), clock.at(now_ns()));
  for (const Call& call : calls) text += line_of(call, clock);
  for (const ThreadStack& stack : stacks) {
    text += fmt::format(R"({{"event":"thread","name":{},"state":"{}","stack":[{}]}})"
                        "\n",
                        quoted(stack.name), stack.waits ? "waiting" : "running",
                        join_texts(stack.frames, ",", quoted));
  }
  return text;
}

void enable_flight_records(const std::string& folder) {
  const std::lock_guard lock(directory_mutex);
  record_directory = folder.empty() ? "" : folder + "/flight-records";
}

std::string flight_records_directory() {
  const std::lock_guard lock(directory_mutex);
  return record_directory;
}

}  // namespace lockstep::comm
