#include "trainer/files/rescue_token.h"

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <cstdio>
#include <filesystem>
#include <fstream>
#include <random>
#include <thread>

#include "core/system/host_clock.h"

namespace lockstep::trainer {

namespace {

constexpr auto kRescuePrefix = ".rescue-";

/// Opens the file, because network file systems cache the result of stat().
/// After `limit_s`, removes it and returns false.
bool await_removal(const std::string& file, double limit_s, int ranks) {
  const std::chrono::milliseconds pause(std::max(10, ranks));  // at most 1,000 requests per second in all
  for (const double end = now_s() + limit_s; std::ifstream(file) || errno != ENOENT;
       std::this_thread::sleep_for(pause)) {
    if (now_s() < end) continue;
    std::remove(file.c_str());
    return false;
  }
  return true;
}

}  // namespace

RescueToken::RescueToken(const std::string& directory, comm::Control& control) : ranks_(control.size()) {
  if (ranks_ == 1) return;
  const std::string id = control.broadcast(std::to_string(std::random_device()()));
  const std::string stem = directory + "/" + kRescuePrefix + id;
  attempts_ = {stem + "-1", stem + "-2"};
  const bool failed = control.rank() == 0 && !(std::ofstream(attempts_[0]) && std::ofstream(attempts_[1]));
  if (failed) withdraw();
  if (control.maximum(failed ? 1 : 0) > 0) attempts_.clear();
}

void RescueToken::rescue(RescueOffer offer) const {
  if (attempts_.empty() && offer.save) offer.save();
  for (const std::string& open : attempts_) {
    const std::string claimed = open + "-saving";
    if (offer.save && std::rename(open.c_str(), claimed.c_str()) == 0) {
      const bool saved = offer.save();
      if (saved) withdraw();
      std::remove(claimed.c_str());
      if (saved) return;
      offer.save = nullptr;
      continue;
    }
    if (!offer.save || errno != ENOENT) {  // or this node has lost the file system
      if (!offer.hand_over) return withdraw();
      offer.hand_over();
    }
    if (!await_removal(open, offer.claim_s, ranks_)) withdraw();  // no rank can save
    await_removal(claimed, offer.save_s, ranks_);
  }
}

void RescueToken::withdraw() const noexcept {
  for (const std::string& open : attempts_) std::remove(open.c_str());
}

void remove_rescue_tokens(const std::string& directory) {
  std::error_code ignored;
  for (const auto& entry : std::filesystem::directory_iterator(directory, ignored))
    if (entry.path().filename().string().starts_with(kRescuePrefix))
      std::filesystem::remove(entry.path(), ignored);
}

}  // namespace lockstep::trainer
