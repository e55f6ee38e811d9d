#include "job/files/rescue_token.h"

#include <algorithm>
#include <cerrno>
#include <chrono>
#include <cstdio>
#include <filesystem>
#include <fstream>
#include <future>
#include <random>
#include <thread>

#include "core/system/host_clock.h"
#include "core/system/input_file.h"
#include "job/files/run_file_names.h"

namespace lockstep::trainer {

namespace {

/// If the file does not grow for `limit_s`, removes it and returns false. Opens it, because network file
/// systems cache the result of stat().
bool await_removal(const std::string& file, double limit_s, int ranks) {
  const std::chrono::milliseconds pause(std::max(10, ranks));  // at most 1,000 requests per second in all
  std::streamoff size = 0;
  for (double end = now_s() + limit_s; now_s() < end; std::this_thread::sleep_for(pause)) {
    std::ifstream opened(file, std::ios::ate);
    if (!opened && errno == ENOENT) return true;
    if (opened.tellg() <= size) continue;
    size = opened.tellg();
    end = now_s() + limit_s;
  }
  std::remove(file.c_str());
  return false;
}

/// Appends to the token meanwhile, so that a slow save is not taken for a dead rank.
bool save_as_holder(const RescueOffer& offer, const std::string& token) {
  std::promise<void> finished;
  const auto beating =
      std::async(std::launch::async | std::launch::deferred, [&, done = finished.get_future()] {
        const std::chrono::duration<double> pause(offer.save_s / 10);
        const double end = now_s() + kRescueLimit_s;
        while (done.wait_for(pause) == std::future_status::timeout && now_s() < end)
          std::ofstream(token, std::ios::in | std::ios::ate).put('.');
      });
  const bool saved = offer.save();
  finished.set_value();
  beating.wait();
  return saved;
}

}  // namespace

RescueToken::RescueToken(const std::string& directory, comm::Control& control) : ranks_(control.size()) {
  if (ranks_ == 1) return;
  const std::string id = control.broadcast(std::to_string(std::random_device()()));
  const std::string stem = directory + "/" + kRescueTokenPrefix + id;
  attempts_ = {stem + "-1", stem + "-2"};
  const bool failed = control.rank() == 0 && !(std::ofstream(attempts_[0]) && std::ofstream(attempts_[1]));
  if (failed) withdraw();
  if (control.any(failed)) attempts_.clear();
}

void RescueToken::rescue(RescueOffer offer) const {
  if (attempts_.empty() && offer.save) offer.save();
  for (const std::string& open : attempts_) {
    const std::string claimed = open + "-saving";
    if (offer.save && std::rename(open.c_str(), claimed.c_str()) == 0) {
      const bool saved = save_as_holder(offer, claimed);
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
  for (const auto& token : directory_entries(directory, kRescueTokenPrefix))
    std::filesystem::remove(token, ignored);
}

}  // namespace lockstep::trainer
