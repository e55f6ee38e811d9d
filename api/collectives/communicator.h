// The connections behind a lockstep_comm, and the check that all ranks make the same call.
#pragma once

#include <atomic>
#include <functional>
#include <future>
#include <memory>
#include <string>

#include "api/collectives/launch_order.h"
#include "comm/collectives.h"
#include "core/config/options.h"

namespace lockstep::api {

/// The defaults with these settings. All configs that it returns share one record of reads.
[[nodiscard]] Config process_config(const char* const* settings);
/// Returns whether this process has not yet reported `text`, and remembers it.
[[nodiscard]] bool is_new_note(const std::string& text);

class Communicator {
 public:
  enum class Timeout { deadline, none };
  using Work = std::function<void(comm::Collectives&, Stream&)>;
  /// A collective in flight.
  struct Started {
    std::string call;
    std::future<void> compared;
    Event done = {};
  };

  /// Collective. `world` must outlive it.
  Communicator(comm::World& world, const char* const* settings);

  [[nodiscard]] int rank() const noexcept { return world_.rank(); }
  [[nodiscard]] int size() const noexcept { return world_.size(); }
  /// Its config with more settings. Throws Fault::config for those that need the trainer.
  [[nodiscard]] Config configure(const char* const* settings) const;
  /// Collective, blocks. Throws Fault::config on all ranks unless they pass the same text.
  void match(const std::string& call, Timeout timeout = Timeout::deadline);
  /// Collective, blocks; only after match().
  [[nodiscard]] bool on_any_rank(bool condition) { return control_.any(condition); }
  /// Collective, blocks; only after match().
  void sum(std::span<double> values) { control_.sum(values); }
  /// Prints `text` on rank 0, once per process, unless the communicator is quiet.
  void note(const std::string& text) const;
  /// Notes the settings of `config` that no communicator of this process has used.
  void note_unused(const Config& config) const;
  /// For `lockstep run`, which prints its own notes.
  void set_quiet() noexcept { quiet_ = true; }
  /// Collective, blocks; only after match(). The XOR of the values of all ranks.
  [[nodiscard]] std::uint64_t exclusive_or(std::uint64_t value);
  /// Collective; only after match(). A new connection. Ranks that share a GPU default to MPI.
  [[nodiscard]] std::unique_ptr<comm::Collectives> connect(const Config& config, Device device);
  /// Collective. Makes the connection that the first collective on the host would make. Call it before
  /// another thread takes over: Open MPI can deadlock if two threads of a process create communicators at
  /// once.
  void connect_host();

  /// Collective; only after match(). The order in which an exchange on `device` launches its buckets. All
  /// connections of the GPU share one. MPI needs none, so on the host each call returns a new, local one.
  [[nodiscard]] std::shared_ptr<LaunchOrder> launch_order(Device device);
  /// Collective; only after match(). Calls `work`, which may launch collectives on `device`, in that order.
  void in_order(Device device, const std::function<void()>& work);

  /// The stream that the caller orders its work against.
  [[nodiscard]] Stream& stream(Device device);
  /// Waits for the host stream, but not for that of a GPU. Throws the failure of either.
  void complete(Device device);
  /// Collective; only after match(). Enqueues `work` and completes it.
  void launch(Device device, const Work& work);
  /// Collective, after connect_host(). Like match() and launch() on the host, but it does not block, and the
  /// data does not wait for the comparison. The transport's tags keep the data of different calls apart.
  [[nodiscard]] Started start(const std::string& call, const Work& work);
  /// Blocks; another thread may call start() meanwhile. After an error, the buffers of the call remain in
  /// use, and all further calls fail.
  void finish(Started& started);

 private:
  struct Channel {
    std::unique_ptr<comm::Collectives> collectives;
    std::unique_ptr<Stream> stream;
    std::unique_ptr<Config> unused_config;  ///< of connect_host(); its reads count from the first collective
  };
  [[nodiscard]] Channel& channel(Device device) { return device.kind == DeviceKind::cpu ? host_ : gpu_; }
  void compare(const std::string& call);
  [[nodiscard]] Started start_comparison(const std::string& call);
  void await_comparison(Started& started, Timeout timeout);

  comm::World& world_;
  Config config_;
  double deadline_s_;
  std::atomic<bool> is_stuck_ = false;  ///< a stream still waits for other ranks
  bool quiet_ = false;
  comm::Control control_;  ///< has no timeout: one rank may still evaluate long after the others are done
  Channel host_, gpu_;
  std::shared_ptr<LaunchOrder> gpu_order_;
  std::unique_ptr<Stream> matcher_;  ///< runs compare(), so that match() can stop waiting
};

}  // namespace lockstep::api
