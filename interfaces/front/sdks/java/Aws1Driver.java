import com.amazonaws.HttpMethod;
import com.amazonaws.client.builder.AwsClientBuilder.EndpointConfiguration;
import com.amazonaws.services.s3.AmazonS3;
import com.amazonaws.services.s3.AmazonS3ClientBuilder;
import com.amazonaws.services.s3.model.DeleteObjectsRequest;
import com.amazonaws.services.s3.model.GetObjectRequest;
import com.amazonaws.services.s3.model.ListObjectsRequest;
import com.amazonaws.services.s3.model.ListObjectsV2Request;
import com.amazonaws.services.s3.model.PutObjectRequest;
import com.amazonaws.services.s3.transfer.TransferManager;
import com.amazonaws.services.s3.transfer.TransferManagerBuilder;
import java.io.File;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Date;
import java.util.List;

final class Aws1Driver implements Driver {
    private final AmazonS3 s3;
    private final TransferManager transfers;

    Aws1Driver(String url) {
        var endpoint = new EndpointConfiguration(url, "us-east-1");
        s3 = AmazonS3ClientBuilder.standard().withEndpointConfiguration(endpoint).build();
        transfers = TransferManagerBuilder.standard().withS3Client(s3).build();
    }

    @Override
    public List<?> call(String verb, List<String> args) throws InterruptedException {
        String bucket = args.get(0);
        if (verb.equals("exists")) {
            return List.of(s3.doesBucketExistV2(bucket));
        }
        String key = args.get(1);
        var results = new ArrayList<Object>();
        switch (verb) {
            case "put" -> s3.putObject(bucket, key, new File(args.get(2)));
            case "put_if" -> {
                var request = new PutObjectRequest(bucket, key, new File(args.get(2)));
                request.putCustomRequestHeader(args.get(3), args.get(4));
                s3.putObject(request);
            }
            case "get" -> s3.getObject(new GetObjectRequest(bucket, key), new File(args.get(2)));
            case "head" -> {
                var head = s3.getObjectMetadata(bucket, key);
                return List.of(head.getContentLength(), head.getETag());
            }
            case "upload" ->
                transfers.upload(bucket, key, new File(args.get(2))).waitForCompletion();
            case "download" ->
                transfers.download(bucket, key, new File(args.get(2))).waitForCompletion();
            case "copy" -> transfers.copy(bucket, key, bucket, args.get(2)).waitForCompletion();
            case "delete" -> s3.deleteObject(bucket, key);
            case "delete_batch" -> {
                var keys = args.stream().skip(1).toArray(String[]::new);
                var reply = s3.deleteObjects(new DeleteObjectsRequest(bucket).withKeys(keys));
                reply.getDeletedObjects().forEach(it -> results.add(it.getKey()));
            }
            case "list_v1" -> {
                var page = s3.listObjects(new ListObjectsRequest(bucket, key, null, null, 2));
                page.getObjectSummaries().forEach(it -> results.add(it.getKey()));
                while (page.isTruncated()) {
                    page = s3.listNextBatchOfObjects(page);
                    page.getObjectSummaries().forEach(it -> results.add(it.getKey()));
                }
            }
            case "list_v2" -> {
                var request = new ListObjectsV2Request().withBucketName(bucket).withPrefix(key);
                do {
                    var page = s3.listObjectsV2(request.withMaxKeys(2));
                    page.getObjectSummaries().forEach(it -> results.add(it.getKey()));
                    request.setContinuationToken(page.getNextContinuationToken());
                } while (request.getContinuationToken() != null);
            }
            case "presign" -> {
                var expiry = Date.from(Instant.now().plusSeconds(3600));
                var method = HttpMethod.valueOf(args.get(2));
                results.add(s3.generatePresignedUrl(bucket, key, expiry, method));
            }
            default -> throw new IllegalArgumentException(verb);
        }
        return results;
    }
}
