# CUDA streams, memory and vector kernels: part of lockstep_core.
lockstep_cuda_folder(
  core cuda
  SOURCES backend.cpp check.cpp energy.cpp failure.cpp recording.cpp stream_clock.cpp stream.cpp visible.cpp ../vector/cuda/kernels.cu
          ../vector/cuda/reduce.cu)
