# The "cuda" backend on cuBLASLt, cuDNN and own kernels, part of lockstep_models.
set(cuda_sources
    activation.cpp
    arrange.cu
    attention/attention.cpp
    attention/attention_cudnn.cpp
    attention/attention_mask.cu
    attention/attention_softmax.cu
    backend.cpp
    norm/batch_norm.cu
    convert.cu
    convolution/convolution.cpp
    convolution/convolution_direct.cu
    convolution/convolution_plans.cpp
    dropout.cu
    embedding.cu
    linear/feed_forward.cpp
    convolution/folding.cu
    fp8.cu
    pool/global_pool.cu
    join.cu
    kernel_base.cpp
    norm/layer_norm.cu
    linear/linear.cpp
    linear/linear_products.cpp
    linear/linear_products_fp8.cpp
    loss/loss_boxes.cu
    loss/loss_cross_entropy.cu
    loss/loss_field.cu
    loss/loss_weighted_cross_entropy.cu
    pool/max_pool.cu
    pool/pooling.cu
    product.cpp
    product_tune.cpp
    pool/resize.cu
    norm/rms_norm.cu
    attention/rotary_positions.cu
    rowwise.cu
    uploads.cpp
    versions.cpp
    linear/vocabulary.cpp
    gradient.cu)
set(cuda_libraries CUDA::cublasLt)
if(LOCKSTEP_WITHOUT_CUDNN)
  list(APPEND cuda_sources no_cudnn.cpp)
else()
  list(APPEND cuda_sources attention/attention_plan.cpp convolution/convolution_cudnn.cpp convolution/convolution_graph.cpp cudnn_handle.cpp)
  list(APPEND cuda_libraries CUDA::nvrtc cuDNN::cuDNN cuDNN::frontend) # the header-only frontend calls NVRTC
endif()
lockstep_cuda_folder(
  models cuda
  SOURCES ${cuda_sources}
  LINKS ${cuda_libraries})
# It describes graphs to cuDNN once a shape; optimising what its frontend instantiates for that took longer than any kernel.
set_source_files_properties(attention/attention_plan.cpp PROPERTIES COMPILE_OPTIONS "$<$<CONFIG:Release>:-O1>")
