// Run by test_full_disk_transactions.py: node kafkajs_transactions.js MODULE BOOTSTRAP TOPIC
// Commits each line of standard input to the topic in its own transaction, and prints the outcome.
const [module_, bootstrap, topic] = process.argv.slice(2)
const { Kafka, logLevel } = require(module_)

async function main() {
  const kafka = new Kafka({ brokers: [bootstrap], logLevel: logLevel.NOTHING })
  const producer = kafka.producer({ transactionalId: topic, idempotent: true })
  await producer.connect()
  for await (const value of require('readline').createInterface({ input: process.stdin })) {
    const transaction = await producer.transaction()
    try {
      await transaction.send({ topic, messages: [{ value }] })
      await transaction.commit()
      console.log('committed')
    } catch (error) {
      await transaction.abort()
      console.log('aborted')
    }
  }
  await producer.disconnect()
}

main().catch((error) => {
  console.error(error)
  process.exit(1)
})
