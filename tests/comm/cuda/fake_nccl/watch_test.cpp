// What becomes of a wait that NCCL would never end, on host streams.
#include "comm/nccl/watch.h"

#include <gtest/gtest.h>

#include <future>
#include <mutex>
#include <string>
#include <thread>

#include "core/cuda/cuda.h"
#include "core/device/event_state.h"
#include "core/error.h"
#include "tests/comm/cuda/fake_nccl/fake_nccl.h"
#include "tests/support/gpu.h"

namespace lockstep::comm::watch_test {
namespace {

/// An event that has passed. Its query runs `query` first.
Event queried_by(std::function<void()> query) {
  struct State final : Event::State {
    [[nodiscard]] bool complete() const override { return query(), true; }
    void wait() const override {}
    [[nodiscard]] std::shared_ptr<const Error> failure() const override { return nullptr; }
    std::function<void()> query;
  };
  auto state = std::make_shared<State>();
  state->query = std::move(query);
  return Event(state);
}

/// Two transports of one family; a stream that stands still between two points until all were aborted.
class NcclWatchTest : public testing::Test {
 protected:
  static std::shared_ptr<Communicator> make() {
    return std::make_shared<Communicator>(ncclUniqueId{}, 0, 2, CommunicatorOptions{});
  }

  /// Stands still, and is told to the first watch. What then becomes of the stream.
  std::string stand_still() { return stand_still(first_watch); }
  std::string stand_still(NcclWatch& watch) {
    const Event begin = stream->record();
    stream->host([this] { released.get_future().wait(); });
    const Event end = stream->record();
    watch.add(operation, begin, end, *stream);
    end.wait();
    try {
      stream->synchronize();
    } catch (const Error& error) {
      exit_code = error.exit_code();
      return error.what();
    }
    return "nothing was thrown";
  }

  FakeNccl calls;
  FakeNccl* installed = fake_nccl = &calls;
  int exit_code = 0;
  std::promise<void> released;  ///< as the kernels that wait are by an abort
  std::unique_ptr<Stream> stream = make_stream(Device{});
  std::shared_ptr<CommunicatorFamily> family = std::make_shared<CommunicatorFamily>();
  std::shared_ptr<Communicator> first = make(), second = make();
  static constexpr double kDeadline_s = 0.05;
  NcclWatch first_watch{first, family, nullptr, 0, {.deadline_s = kDeadline_s}};
  NcclWatch second_watch{second, family, nullptr, 0, {.deadline_s = kDeadline_s}};
  const Operation operation{"recorded work", 7, -1, 96};
};

/// A recorded step may be stuck in any of them, and NCCL waits in each abort for the graph.
TEST_F(NcclWatchTest, an_expired_wait_ends_all_of_the_family_at_once) {
  calls.in_abort = [this, once = std::make_shared<std::once_flag>()] {
    EXPECT_TRUE(family->failure().get()) << "streams must fail before kernels are released";
    while (calls.aborted < 2) std::this_thread::yield();
    std::call_once(*once, [&] { released.set_value(); });
  };
  const std::string told = stand_still();
  EXPECT_EQ(told.find("recorded work (sequence 7, 96 bytes) waited "), 0U) << told;
  EXPECT_TRUE(first->aborted());
  EXPECT_TRUE(second->aborted());
}

TEST_F(NcclWatchTest, an_asynchronous_ecc_error_is_a_node_fault) {
  calls.last_error = std::string("Cuda failure '") + cudaGetErrorString(cudaErrorECCUncorrectable) + "'";
  calls.asynchronous_error = ncclUnhandledCudaError;
  calls.in_abort = [&] { released.set_value(); };
  NcclWatch patient(make(), std::make_shared<CommunicatorFamily>(), nullptr, 0, {});
  EXPECT_NE(stand_still(patient).find("NCCL failed"), std::string::npos);
  EXPECT_EQ(exit_code, 77);
}

TEST_F(NcclWatchTest, more_may_be_enqueued_while_it_ends_them) {
  std::promise<void> aborting, added;
  const auto first_abort = std::make_shared<std::once_flag>();
  calls.in_abort = [&aborting, first_abort, go_on = added.get_future().share()] {
    std::call_once(*first_abort, [&] { aborting.set_value(); });
    go_on.wait();
  };
  std::thread enqueuer([&] {
    aborting.get_future().wait();
    for (NcclWatch* each : {&first_watch, &second_watch}) each->add(operation, {}, {}, *stream);
    added.set_value();
    released.set_value();
  });
  EXPECT_NE(stand_still(), "nothing was thrown");
  enqueuer.join();
}

/// As when another thread holds the driver's lock while it waits for the kernel that is stuck.
TEST_F(NcclWatchTest, the_deadline_holds_while_cuda_calls_block) {
  const std::shared_future<void> aborted = released.get_future().share();
  calls.in_abort = [this, once = std::make_shared<std::once_flag>()] {
    std::call_once(*once, [&] { released.set_value(); });
  };
  first_watch.add(operation, {}, queried_by([aborted] { aborted.wait_for(std::chrono::seconds(30)); }),
                  *stream);
  ASSERT_EQ(aborted.wait_for(std::chrono::seconds(20)), std::future_status::ready);
  EXPECT_EQ(std::string(family->failure().get()->what()).find("recorded work (sequence 7"), 0U);
}

TEST_F(NcclWatchTest, selects_its_gpu_before_it_touches_events) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  std::promise<int> selected;
  NcclWatch watch(make(), family, nullptr, 0, {.device = kGpu});
  watch.add(operation, {}, queried_by([&] { selected.set_value(selected_gpu); }), *stream);
  EXPECT_EQ(selected.get_future().get(), kGpu.index);
}

TEST_F(NcclWatchTest, work_that_ends_in_time_is_let_be) {
  for (int i = 0; i < 3; ++i) {
    const Event begin = stream->record();
    first_watch.add(operation, begin, stream->record(), *stream);
    std::this_thread::sleep_for(std::chrono::duration<double>(kDeadline_s));
  }
  EXPECT_NO_THROW(stream->synchronize());
  EXPECT_EQ(calls.aborted, 0);
}

}  // namespace
}  // namespace lockstep::comm::watch_test
