// Runs with ranks as threads, in which one transfer of one rank delivers garbage and then fails.
#pragma once

#include <algorithm>
#include <atomic>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "comm/mailbox.h"
#include "comm/worlds.h"
#include "core/error.h"

namespace lockstep::trainer {

struct Outage {
  int rank = 0, transfer = -1;
  int garbage = 0x3c;  ///< a byte; four of them are a finite float
  std::function<void()> before_failing = {};
  std::atomic<bool> counting{false};
  std::atomic<int> transfers{0};  ///< of `rank`, while `counting`
};

class FailingTransport final : public comm::Transport {
 public:
  FailingTransport(std::unique_ptr<Transport> inner, Outage& outage)
      : inner_(std::move(inner)), outage_(outage) {}
  [[nodiscard]] int rank() const noexcept override { return inner_->rank(); }
  [[nodiscard]] int size() const noexcept override { return inner_->size(); }
  [[nodiscard]] comm::Traffic traffic() const noexcept override { return inner_->traffic(); }
  std::unique_ptr<Transport> duplicate() override {
    return std::make_unique<FailingTransport>(inner_->duplicate(), outage_);
  }
  void transfer(std::span<const comm::Send> sends, std::span<const comm::Recv> receives,
                const comm::Operation& operation, Stream& stream) override {
    inner_->transfer(sends, receives, operation, stream);
    if (rank() != outage_.rank || !outage_.counting || outage_.transfers++ != outage_.transfer) return;
    stream.host([&outage = outage_, buffers = std::vector(receives.begin(), receives.end())] {
      for (const comm::Recv& each : buffers)
        std::fill_n(static_cast<char*>(each.data.data), each.data.bytes(), static_cast<char>(outage.garbage));
      if (outage.before_failing) outage.before_failing();
      throw Error(Fault::communication, "the link is down");
    });
  }

 private:
  std::unique_ptr<Transport> inner_;
  Outage& outage_;
};

class FailingWorld final : public comm::World {
 public:
  FailingWorld(World& inner, Outage& outage) : inner_(inner), outage_(outage) {}
  [[nodiscard]] int rank() const noexcept override { return inner_.rank(); }
  [[nodiscard]] int size() const noexcept override { return inner_.size(); }
  [[nodiscard]] int local_rank() const noexcept override { return inner_.local_rank(); }
  [[nodiscard]] int local_size() const noexcept override { return inner_.local_size(); }
  [[nodiscard]] int processors() const noexcept override { return inner_.processors(); }
  [[nodiscard]] std::string host() const override { return inner_.host(); }
  [[nodiscard]] std::string description() const override { return "failing"; }
  std::unique_ptr<comm::Transport> transport(double deadline_s) override {
    return std::make_unique<FailingTransport>(inner_.transport(deadline_s), outage_);
  }
  std::unique_ptr<comm::Mailbox> mailbox(double deadline_s) override { return inner_.mailbox(deadline_s); }

 private:
  World& inner_;
  Outage& outage_;
};

}  // namespace lockstep::trainer
