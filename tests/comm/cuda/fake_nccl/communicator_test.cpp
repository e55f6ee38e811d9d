// Who may use a communicator that has been aborted: nobody, for NCCL has freed it.
#include "comm/nccl/communicator.h"

#include <gtest/gtest.h>

#include <future>
#include <thread>

#include "comm/nccl/family.h"
#include "core/error.h"
#include "tests/comm/cuda/fake_nccl/fake_nccl.h"
#include "tests/support/gpu.h"
#include "tests/support/refusal.h"

namespace lockstep::comm::communicator_test {
namespace {

class CommunicatorTest : public testing::Test {
 protected:
  void SetUp() override { fake_nccl = &calls; }
  static std::shared_ptr<Communicator> make() {
    return std::make_shared<Communicator>(ncclUniqueId{}, 0, 1, CommunicatorOptions{});
  }
  static void use(Communicator& communicator) {
    communicator.use([](ncclComm_t comm) { EXPECT_NE(comm, nullptr); });
  }
  FakeNccl calls;
};

TEST_F(CommunicatorTest, is_used_until_it_goes) {
  {
    Communicator communicator({}, 0, 1, {});
    EXPECT_FALSE(communicator.aborted());
    use(communicator);
  }
  EXPECT_EQ(calls.destroyed, 1);
  EXPECT_EQ(calls.aborted, 0);
}

TEST_F(CommunicatorTest, accepts_either_cta_limit_alone) {
  EXPECT_NO_THROW(Communicator({}, 0, 1, {.min_ctas = 64}));
  EXPECT_NO_THROW(Communicator({}, 0, 1, {.max_ctas = 2}));
  expect_error(Fault::config, {"min_ctas (4)"},
               [] { Communicator({}, 0, 1, {.min_ctas = 4, .max_ctas = 2}); });
}

TEST_F(CommunicatorTest, connecting_has_a_deadline_and_a_late_call_is_aborted) {
  std::promise<void> connected, aborted;
  calls.in_abort = [&] { aborted.set_value_at_thread_exit(); };
  {
    CommunicatorFamily family;
    family.add(make());
    family.connect({}, {}, nullptr, [] {});
    expect_error(Fault::communication, {"init failed"},
                 [&] { family.connect({}, {}, nullptr, [] { check_nccl(ncclSystemError, "init"); }); });
    EXPECT_FALSE(family.failure().get());
    expect_error(Fault::communication, {"did not connect", "0.01 s"}, [&] {
      family.connect({}, {.deadline_s = 0.01}, nullptr,
                     [hang = connected.get_future().share()] { hang.wait(); });
    });
    EXPECT_TRUE(family.failure().get());
  }
  EXPECT_EQ(calls.destroyed + calls.aborted, 0) << "the call may still use it";
  connected.set_value();
  EXPECT_EQ(aborted.get_future().wait_for(std::chrono::seconds(30)), std::future_status::ready);
}

TEST_F(CommunicatorTest, that_was_aborted_is_used_no_more) {
  {
    Communicator communicator({}, 0, 1, {});
    communicator.abort();
    communicator.abort();
    EXPECT_TRUE(communicator.aborted());
    EXPECT_THROW(use(communicator), Error);
  }
  EXPECT_EQ(calls.aborted, 1);
  EXPECT_EQ(calls.destroyed, 0);
}

TEST_F(CommunicatorTest, is_not_freed_during_a_call) {
  Communicator communicator({}, 0, 1, {});
  std::thread aborter;
  communicator.use([&](ncclComm_t) {
    aborter = std::thread([&] { communicator.abort(); });
    while (!communicator.aborted()) std::this_thread::yield();
    std::this_thread::sleep_for(std::chrono::milliseconds(50));
    EXPECT_EQ(calls.aborted, 0);
  });
  aborter.join();
  EXPECT_EQ(calls.aborted, 1);
}

TEST_F(CommunicatorTest, abort_ends_a_call_that_waits_for_a_peer) {
  Communicator communicator({}, 0, 1, {});
  communicator.use([&](ncclComm_t) { std::thread([&] { communicator.abort(); }).join(); });
  EXPECT_EQ(calls.aborted, 1);
}

/// NCCL waits in it for the graphs that use the communicator, and whoever holds these must get on.
TEST_F(CommunicatorTest, that_is_being_aborted_keeps_nobody_waiting) {
  Communicator communicator({}, 0, 1, {});
  calls.in_abort = [&] {
    EXPECT_TRUE(communicator.aborted());
    EXPECT_THROW(use(communicator), Error);
  };
  communicator.abort();
  EXPECT_EQ(calls.aborted, 1);
}

TEST_F(CommunicatorTest, deregisters_its_windows_unless_it_was_aborted) {
  LOCKSTEP_NEEDS_VISIBLE_GPU();
  const auto communicator = make();
  Memory early = communicator->allocate_window(1, kGpu), late = communicator->allocate_window(1, kGpu);
  early = {};
  EXPECT_EQ(calls.deregistered, 1);
  communicator->abort();
  late = {};
  EXPECT_EQ(calls.deregistered, 1);
}

}  // namespace
}  // namespace lockstep::comm::communicator_test
