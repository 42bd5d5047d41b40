import java.net.URI;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import software.amazon.awssdk.services.s3.S3AsyncClient;
import software.amazon.awssdk.services.s3.S3Client;
import software.amazon.awssdk.services.s3.model.CopyObjectRequest;
import software.amazon.awssdk.services.s3.model.GetObjectRequest;
import software.amazon.awssdk.services.s3.model.ListObjectsRequest;
import software.amazon.awssdk.services.s3.model.NoSuchBucketException;
import software.amazon.awssdk.services.s3.model.ObjectIdentifier;
import software.amazon.awssdk.services.s3.model.PutObjectRequest;
import software.amazon.awssdk.services.s3.model.S3Exception;
import software.amazon.awssdk.services.s3.presigner.S3Presigner;
import software.amazon.awssdk.transfer.s3.S3TransferManager;

final class Aws2Driver implements Driver {
    private final S3Client s3;
    private final S3Presigner presigner;
    private final S3TransferManager transfers;

    Aws2Driver(String url) {
        var endpoint = URI.create(url);
        s3 = S3Client.builder().endpointOverride(endpoint).build();
        presigner = S3Presigner.builder().endpointOverride(endpoint).build();
        // The transfer manager's default client, but for the endpoint.
        var async = S3AsyncClient.builder().endpointOverride(endpoint).multipartEnabled(true);
        transfers = S3TransferManager.builder().s3Client(async.build()).build();
    }

    @Override
    public List<?> call(String verb, List<String> args) {
        String bucket = args.get(0);
        if (verb.equals("exists")) {
            try {
                s3.headBucket(it -> it.bucket(bucket));
                return List.of(true);
            } catch (NoSuchBucketException missing) {
                return List.of(false);
            }
        }
        String key = args.get(1);
        var get = GetObjectRequest.builder().bucket(bucket).key(key).build();
        var put = PutObjectRequest.builder().bucket(bucket).key(key).build();
        var results = new ArrayList<Object>();
        switch (verb) {
            case "put" -> s3.putObject(put, Path.of(args.get(2)));
            case "put_if" -> {
                var request = args.get(3).equals("If-Match")
                    ? put.toBuilder().ifMatch(args.get(4))
                    : put.toBuilder().ifNoneMatch(args.get(4));
                s3.putObject(request.build(), Path.of(args.get(2)));
            }
            case "get" -> s3.getObject(get, Path.of(args.get(2)));
            case "head" -> {
                var head = s3.headObject(it -> it.bucket(bucket).key(key));
                return List.of(head.contentLength(), head.eTag());
            }
            case "upload" -> transfers
                .uploadFile(it -> it.putObjectRequest(put).source(Path.of(args.get(2))))
                .completionFuture().join();
            case "download" -> transfers
                .downloadFile(it -> it.getObjectRequest(get).destination(Path.of(args.get(2))))
                .completionFuture().join();
            case "copy" -> {
                var request = CopyObjectRequest.builder().sourceBucket(bucket).sourceKey(key)
                    .destinationBucket(bucket).destinationKey(args.get(2)).build();
                transfers.copy(it -> it.copyObjectRequest(request)).completionFuture().join();
            }
            case "delete" -> s3.deleteObject(it -> it.bucket(bucket).key(key));
            case "delete_batch" -> {
                var objects = args.stream().skip(1)
                    .map(it -> ObjectIdentifier.builder().key(it).build()).toList();
                s3.deleteObjects(it -> it.bucket(bucket).delete(batch -> batch.objects(objects)))
                    .deleted().forEach(it -> results.add(it.key()));
            }
            case "list_v1" -> {
                var request = ListObjectsRequest.builder().bucket(bucket).prefix(key).maxKeys(2);
                for (boolean isTruncated = true; isTruncated; ) {
                    var page = s3.listObjects(request.build());
                    for (var object : page.contents()) {
                        results.add(object.key());
                        request.marker(object.key());
                    }
                    isTruncated = page.isTruncated();
                }
            }
            case "list_v2" -> s3
                .listObjectsV2Paginator(it -> it.bucket(bucket).prefix(key).maxKeys(2))
                .contents().forEach(it -> results.add(it.key()));
            case "presign" -> {
                var ttl = Duration.ofHours(1);
                var request = args.get(2).equals("PUT")
                    ? presigner.presignPutObject(it -> it.putObjectRequest(put)
                        .signatureDuration(ttl))
                    : presigner.presignGetObject(it -> it.getObjectRequest(get)
                        .signatureDuration(ttl));
                results.add(request.url());
            }
            default -> throw new IllegalArgumentException(verb);
        }
        return results;
    }

    /** Adds the error code, which this SDK's messages lack. */
    @Override
    public String describe(Exception error) {
        return error instanceof S3Exception refusal
            ? refusal.awsErrorDetails().errorCode() + ": " + refusal
            : error.toString();
    }
}
