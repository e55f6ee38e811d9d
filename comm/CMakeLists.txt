# Floor 1: messages between ranks. Knows nothing of data and models.
lockstep_library(
  comm
  SOURCES
    # What reads and writes JSON stands side by side: joined, these share its templates.
    autotune/autotune.cpp
    bench/bench_report.cpp
    ../tools/bench/bench_tables.cpp
    allreduce/bruck.cpp
    allreduce/butterfly.cpp
    allreduce/fold.cpp
    allreduce/group.cpp
    allreduce/halving_doubling.cpp
    allreduce/hierarchical.cpp
    allreduce/library.cpp
    allreduce/recursive_doubling.cpp
    allreduce/registry.cpp
    allreduce/runner.cpp
    allreduce/schedule.cpp
    allreduce/shots.cpp
    allreduce/swing.cpp
    allreduce/whole_round.cpp
    autotune/model.cpp
    bench/bench_costs.cpp
    bench/bench_pattern.cpp
    bench/bench_sweep.cpp
    buckets.cpp
    collectives.cpp
    ../tools/bench/bench_codecs.cpp
    ../tools/bench/bench_compress.cpp
    compress/bucket_sample.cpp
    compress/codec.cpp
    compress/compression.cpp
    compress/compression_state.cpp
    compress/compressor.cpp
    compress/cpu/block_codec.cpp
    compress/cpu/casts.cpp
    compress/cpu/codecs.cpp
    compress/cpu/grid.cpp
    compress/cpu/low_rank.cpp
    compress/cpu/select.cpp
    compress/moment_signs.cpp
    compress/powersgd.cpp
    compress/registry.cpp
    compress/revertible_state.cpp
    compress/rules.cpp
    compress/sparse.cpp
    compress/trial.cpp
    compress/two_shot.cpp
    device_messages.cpp
    diagnosis/lifeline.cpp
    diagnosis/recorder.cpp
    diagnosis/stacks.cpp
    diagnosis/symbols.cpp
    exchange.cpp
    exchange_settings.cpp
    collective_plans.cpp
    forecast/gather_schedule.cpp
    forecast/link_text.cpp
    forecast/measured_link.cpp
    forecast/planned_allreduce.cpp
    forecast/registry.cpp
    forecast/virtual_time.cpp
    forecast/wire_shares.cpp
    named.cpp
    tree_accumulator.cpp
    transport/host_transport.cpp
    transport/mpi.cpp
    transport/mpi_alarm.cpp
    transport/mpi_watch.cpp
    transport/mpi_window.cpp
    transport/mpi_watchpost.cpp
    transport/mpi_world.cpp
    transport/start_guard.cpp
    transport/processors.cpp
    transport/rank_group.cpp
    transport/report.cpp
    transport/self.cpp
    transport/shared_counter.cpp
    transport/shared_exchange.cpp
    transport/shared_sum.cpp
    transport/thread_world.cpp
    transport/threads.cpp
  ALONE allreduce/auto.cpp allreduce/double_tree.cpp allreduce/peer.cpp allreduce/ring.cpp allreduce/shared.cpp
        allreduce/torus2d.cpp autotune/sweep.cpp backends.cpp bench/bench_allreduce.cpp compress/backends.cpp
        ../tools/bench/bench_averaging.cpp compress/cpu/arrays.cpp compress/cpu/bitmap.cpp compress/cpu/int_blocks.cpp
        compress/cpu/sign_blocks.cpp compress/dense.cpp compress/dgc.cpp compress/ef_sign.cpp compress/onebit_adam.cpp
        compress/phases.cpp compress/shared_grid.cpp compress/sign_vote.cpp compress/mapped_two_shot.cpp compress/topk.cpp control.cpp
        forecast/dragonfly.cpp forecast/fat_tree.cpp forecast/torus.cpp transport/mpi_baselines.cpp
  LINKS lockstep::core
  PRIVATE_LINKS MPI::MPI_CXX nlohmann_json::nlohmann_json ${CMAKE_DL_LIBS})
# GPU buffers over NCCL and over mapped memory, and compressed there.
if(LOCKSTEP_CUDA)
  set_source_files_properties(backends.cpp compress/backends.cpp PROPERTIES COMPILE_DEFINITIONS LOCKSTEP_WITH_CUDA=1)
  add_subdirectory(compress/cuda)
  add_subdirectory(nccl)
  add_subdirectory(peer)
endif()
